package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// errUnmarked means that another program's transaction kept a stop from marking the file. It says nothing about uploads.
var errUnmarked = errors.New("the end is not marked")

// ending says why a primary stops.
type ending struct {
	fenced   bool // by a claim
	handBack bool // to the primary before it
	unfit    bool // it cannot commit
	resigned bool // and a standby should take over at once
	crashed  bool // the application exited with an error
	toGuest  bool // another process on this host takes over, and its application is paused
}

// isPlanned reports whether no failure or claim has caused the stop, so that the stop's own result decides the exit code.
func (e ending) isPlanned() bool { return !e.fenced && !e.unfit && !e.crashed }

// fence gives way to a newer epoch. If that is still waiting, it gets every commit.
func (p *Primary) fence(next *replica.Epoch) error {
	p.Log.Warn("newer epoch claimed, stopping", "epoch", next.Number, "host", next.Host)
	if p.Exec == "" {
		p.Log.Error("stop the application: holdfast did not start it, and its writes are no longer replicated")
	}
	if !next.Started.IsZero() {
		p.monitor.update(func() { p.monitor.state = replica.Stopping })
		p.litestream.Kill()
		p.Lease.ForbidPause()
		p.sender.Stop()
		p.stopApplications(fenceGrace)
	} else if err := p.shutDown(ending{fenced: true}); err != nil {
		p.Log.Error("handover incomplete", "error", err)
	}
	return &FencedError{Next: next, Refusal: p.SupersededBy(next)}
}

// prepareStop does what it can while the application still serves: it uploads a backlog, and waits out the pause between two heartbeats.
// It gives up when app, which may be nil, exits.
func (p *Primary) prepareStop(app *child.Process) {
	const patience, limit = 2 * time.Second, 20 * time.Second // without progress, and in all
	m, began := p.monitor, time.Now()
	ctx, cancel := context.WithTimeout(p.Lease, limit)
	defer cancel()
	defer routine.Background(ctx, func(ctx context.Context) {
		_ = wait.Until(ctx, 10*time.Millisecond, func() bool { // either way, the preparation is over
			return app.Exited() || len(m.successor) > 0 || p.Lease.LastPause().Lasts()
		})
		cancel()
	})()
	upload, giveUp := context.WithCancel(ctx)
	defer giveUp()
	go func() {
		_ = wait.Until(upload, samplePeriod, func() bool {
			_, moved := m.replicatedThrough()
			return time.Since(routine.Later(began, moved)) > patience
		})
		giveUp()
	}()
	if p.writer.Secure(upload, m) != nil { // the stop tries again, and says what is wrong
		return
	}
	m.awaitCopies()
	renewal, stopRenewing := context.WithTimeout(ctx, patience)
	defer stopRenewing()
	m.leaveSteadinessForGood(renewal)
	turn, stopWaiting := context.WithTimeout(ctx, patience)
	defer stopWaiting()
	p.keeper.MakeWay(turn)
}

// shutDown stops the application, uploads its last commits, seals the files if the plan says so, and reports that in the heartbeat.
func (p *Primary) shutDown(why ending) error {
	p.monitor.update(func() { p.monitor.state = replica.Stopping })
	p.service.Ended(nil)
	grace, patience := p.StopTimeout, flushTimeout
	if why.unfit {
		patience = resignFlush
	}
	if p.writer.InPlace() != nil { // further commits would be lost
		grace = min(grace, fenceGrace)
	}
	p.Lease.ForbidPause()
	p.stopApplications(grace)
	p.stopStream()
	p.Lease.End()
	if p.sender.HasCurrentStandby() && p.monitor.isCutOff() { // the standby has every commit, and waits for this host
		patience = resignFlush
	}
	p.Dir.ReleaseReserve()
	request, err := p.uploadLastCommits(why, patience)
	m := p.monitor
	if err == nil && why == (ending{}) {
		m.awaitCopies()
	}
	if err != nil { // otherwise the marks at the end have flushed them
		_ = p.Disk.FlushWALs()
	}
	request.Watched = p.writer.InPlace() == nil
	m.stop()
	if err != nil {
		p.litestream.Kill()
	}
	beat := m.report()
	beat.FilesStored = err == nil && p.hasStoredFiles()
	p.tree.Close()
	p.litestream.Stop(context.Background(), replica.RequestTimeout)
	p.writer.Close()
	request.OtherWriter = !why.toGuest && !request.LocksWriters() && p.keepsOtherWriter(request)
	sealed := p.sealAtStop(request, replica.Position{Epoch: m.Epoch.Number, TXID: beat.TXID})
	beat.Checkpoint = max(beat.Checkpoint, p.writer.CheckpointedRevision())
	otherWriter := !sealed && (request.Seals() || request.OtherWriter)
	if otherWriter && err == nil {
		p.Log.Warn("another program may commit after the last upload, and that is replicated only if this host resumes as the primary", "path", p.Shown)
	}
	if p.app != nil && p.app.Survived { // no host may count this as a fence
		beat.Supervised, err = false, cmp.Or(err, errors.New("a process of the application survived SIGKILL"))
	}
	beat.State, beat.Complete = replica.Stopped, err == nil && !otherWriter
	beat.Sealed, beat.LeftWritable = sealed && beat.Complete, !request.Seals()
	beat.OtherWriter = beat.Supervised && (otherWriter && err == nil || errors.Is(err, errUnmarked))
	beat.Resigned, beat.Crashed = why.resigned, why.crashed
	beat.Waiting, beat.Probation, beat.HandedBack = why.fenced, false, why.handBack && beat.Complete
	if why.handBack && otherWriter {
		err = cmp.Or(err, errors.New("another program has a write transaction open"))
	}
	reportErr := p.writeLastHeartbeat(m.Epoch, beat, p.Dir.SealAtStart && request.Standbys != plan.NoStandby)
	err = cmp.Or(err, reportErr)
	if err != nil && why.isPlanned() && !errors.Is(err, errUnmarked) {
		err = errkind.With(err, errkind.ErrIncomplete)
	}
	if errors.Is(err, dbfile.ErrReplaced) {
		return fmt.Errorf("the last commits could not be uploaded: %w", err)
	} else if err != nil {
		return fmt.Errorf("the last commits may be only in %s; start again to upload them: %w", p.Shown, err)
	}
	p.StoppedCleanly = beat.Complete
	if beat.NeedsBase && why == (ending{}) && request.Standbys != plan.MayTakeOver {
		p.Log.Warn("`litestream restore` cannot read this epoch until the next primary has copied its base; `holdfast sqlite restore` can", "epoch", m.Epoch.Number)
	}
	p.Log.Info("stopped", "epoch", m.Epoch.Number, "txid", beat.TXID, "complete", beat.Complete)
	return nil
}

// uploadLastCommits also finds out what the plan needs to know about the other hosts.
// Before a seal it takes the write locks, and uploads what a console, a cron job or a checkpoint has committed meanwhile.
func (p *Primary) uploadLastCommits(why ending, patience time.Duration) (plan.Request, error) {
	request := plan.Request{Event: plan.Stop, Supervised: p.Exec != "", Yielding: why.fenced || why.handBack || why.resigned}
	var reports sync.WaitGroup
	if why.toGuest { // a standby waits for a host that stays writable as it does after a crash, which leaves the guest time
		request.Standbys = plan.AllStopped
	} else if !request.Yielding {
		reports.Go(func() { request.Standbys = p.Standbys() })
	}
	err := p.writer.Flush(patience)
	reports.Wait()
	if err != nil || !request.Seals() {
		return request, err
	}
	if request.LocksWriters() { // sooner, a checkpoint that is due would wait for its busy timeout
		p.writer.LockOthers()
	}
	return request, p.writer.FlushAgain(patience)
}

// keepsOtherWriter reports whether another program has a file open for writing. Before a seal, a cron job gets a moment to end.
func (p *Primary) keepsOtherWriter(r plan.Request) bool {
	const moment = 500 * time.Millisecond
	for began := time.Now(); p.writer.HasOtherWriter(); time.Sleep(10 * time.Millisecond) {
		if !r.Seals() || time.Since(began) > moment {
			return true
		}
	}
	return false
}

// sealAtStop reports whether the files are sealed, and the upload at verified has their last commit.
func (p *Primary) sealAtStop(r plan.Request, verified replica.Position) bool {
	p.yielding = false
	if !r.Seals() {
		return false
	}
	if err := p.Disk.CarryOut(context.Background(), r); err != nil {
		p.Log.Warn("cannot keep other programs from writing", "error", err)
		return false
	}
	end, known := p.Disk.SealedEnd(context.Background())
	return known && end == verified
}

// writeLastHeartbeat says that no application runs in e. A request that fails may still
// arrive at any later time, so e is not resumed unless every one was answered.
func (p *Primary) writeLastHeartbeat(e *replica.Epoch, beat replica.Heartbeat, sealAtStart bool) (err error) {
	saved := p.SavePrimary(e.Number, sealAtStart) == nil // a full disk must not block a handover
	for try := range 3 {
		if err = p.keeper.Leave(context.Background(), beat); err == nil && try == 0 && saved {
			_ = p.SavePrimary(0, sealAtStart)
		}
		if err == nil || !saved {
			break
		}
	}
	return err
}

// Flush marks the end of the databases, and uploads their last commits.
func (p *Primary) Flush(patience time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), flushLimit)
	defer cancel()
	if err := p.beginPostponed(); err != nil {
		return err
	}
	marked := p.writer.InPlace()
	if marked == nil {
		finished := p.monitor.files.finish(ctx, patience)
		ended := p.markEnd() // in any case
		marked = joinMarkErrors(finished, ended)
	} else if _, err := p.DB.WAL(); err != nil || !errors.Is(marked, dbfile.ErrReplaced) {
		return marked
	}
	if errors.Is(marked, dbfile.ErrReplaced) {
		return errors.Join(marked, p.monitor.files.salvage(ctx, patience))
	}
	return joinMarkErrors(p.awaitUploads(ctx, patience), marked)
}

// applicationFiles returns the databases to which the application writes.
func (p *Primary) applicationFiles() (all []*Primary) {
	if p.Directory == nil { // only holdfast writes to a catalog
		all = append(all, p)
	}
	for _, f := range p.monitor.files.list() {
		all = append(all, f.Primary)
	}
	return all
}

// LockOthers keeps other programs from committing until the seal.
func (p *Primary) LockOthers() {
	for _, file := range p.applicationFiles() {
		if err := file.LockWrites(file.DB); err != nil {
			file.Log.Warn("cannot keep other programs from writing", "error", err)
		}
	}
}

// FlushAgain uploads what was committed since Flush, if anything.
func (p *Primary) FlushAgain(patience time.Duration) error {
	if p.monitor.hasLastCommits() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), flushLimit)
	defer cancel()
	return p.awaitUploads(ctx, patience)
}

// awaitUploads waits until every commit so far has been read back from the bucket, and checks that the epoch can be restored.
func (p *Primary) awaitUploads(ctx context.Context, patience time.Duration) error {
	first, check := p.monitor, p.monitor.checkRestorable
	if first.health().Ready { // each later file is read back by its name
		early := routine.Start(func() error { return first.checkRestorable(ctx) })
		check = func(ctx context.Context) error {
			if early() == nil {
				return nil
			}
			return first.checkRestorable(ctx)
		}
	}
	first.urgent.Add(1)
	defer first.urgent.Add(-1)
	for began := time.Now(); ctx.Err() == nil; {
		m := p.monitor
		if m != first {
			check = m.checkRestorable
		}
		m.UploadNow.Send()
		var damage error
		m.update(func() { damage = m.damage })
		through, moved := m.replicatedThrough()
		done := through.After(began)
		if !done && time.Since(began) > patience && time.Since(moved) > patience {
			break
		}
		if done && damage == nil {
			damage = check(ctx)
			if !errors.Is(damage, replica.ErrDamaged) {
				return damage
			}
		}
		if damage != nil {
			m.ReportDamage(damage)
			if p.repaired.After(began) || p.repair() != nil {
				return damage
			}
		}
		select {
		case <-p.litestream.Done(): // an init system may have signalled every process
			p.litestreamExited()
		case <-p.retry:
			p.retryLitestream()
		case cause := <-m.stalled:
			p.unstick(cause)
		default:
			wait.Sleep(ctx, 10*time.Millisecond)
		}
	}
	var cause error
	p.monitor.update(func() { cause = cmp.Or(p.monitor.syncErr, p.monitor.verifyErr) })
	return errors.Join(fmt.Errorf("the upload made no progress for %s", patience), cause)
}

// markEnd raises the file's revision: only a file with that revision is known to be complete.
func (p *Primary) markEnd() error {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	e := p.monitor.Epoch
	err := p.DB.Mark(e.Database, e.Number)
	if errors.Is(err, dbfile.ErrLocked) {
		err = errkind.With(err, errUnmarked)
	}
	if p.pinnedAt > 0 { // also after a mark that has failed
		pinErr := p.DB.Pin()
		err = cmp.Or(err, pinErr)
	}
	return err
}

// joinMarkErrors is errors.Join, but returns errUnmarked only if nothing else failed.
func joinMarkErrors(all ...error) error {
	others := slices.DeleteFunc(slices.Clone(all), func(err error) bool { return errors.Is(err, errUnmarked) })
	return cmp.Or(errors.Join(others...), errors.Join(all...))
}

// checkRestorable fails if the epoch's record or one of its files is missing or damaged.
func (m *Monitor) checkRestorable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	files := routine.Start(func() error { return m.auditAll(ctx) })
	_, err := m.p.Replica.Successor(ctx, m.Epoch)
	return cmp.Or(err, files())
}
