package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// errUnmarked means that another program's transaction kept a stop from marking the file. It says nothing about uploads.
var errUnmarked = errors.New("the end is not marked")

// ending says why a primary stops.
type ending struct {
	fenced   bool // by a claim
	handBack bool // to the primary before it
	unfit    bool // it cannot commit or replicate
	resigned bool // and a standby should take over at once
	crashed  bool // the application exited with an error
}

// fence gives way to a newer epoch. If that is still waiting, it gets every commit.
func (p *primary) fence(next *replica.Epoch) error {
	p.Log.Warn("newer epoch claimed, stopping", "epoch", next.Number, "host", next.Host)
	if p.Exec == "" {
		p.Log.Error("stop the application: holdfast did not start it, and its writes are no longer replicated")
	}
	if !next.Started.IsZero() {
		p.monitor.update(func() { p.monitor.state = replica.Stopping })
		p.litestream.kill()
		p.app.stop(p.lease, fenceGrace)
	} else if err := p.shutDown(ending{fenced: true}); err != nil {
		p.Log.Error("handover incomplete", "error", err)
	}
	return &fencedError{next: next, refusal: p.supersededBy(next)}
}

// shutDown stops the application, uploads its last commits and says so in the heartbeat.
func (p *primary) shutDown(why ending) error {
	p.monitor.update(func() { p.monitor.state = replica.Stopping })
	p.service.ended(nil)
	grace, patience := p.StopTimeout, flushTimeout
	if why.unfit {
		patience = resignFlush
	}
	if p.writer.inPlace() != nil { // further commits would be lost
		grace = min(grace, fenceGrace)
	}
	p.app.stop(p.lease, grace)
	p.lease.end()
	p.dir.releaseReserve()
	err := p.writer.flush(patience)
	m := p.monitor
	if err == nil && why == (ending{}) {
		m.awaitCopies()
	}
	m.stop()
	if err != nil {
		p.litestream.kill()
	}
	beat := m.report()
	p.litestream.stop(context.Background(), requestTimeout)
	p.writer.close()
	checkpointed, otherWriter := p.writer.afterClose()
	beat.Checkpoint = max(beat.Checkpoint, checkpointed)
	if otherWriter && p.automatic && (why.fenced || p.hasStandby()) {
		otherWriter = !p.fenceOthers(replica.Position{Epoch: m.epoch.Number, TXID: beat.TXID})
	}
	p.writeLocks.Release()
	if otherWriter {
		p.Log.Warn("another program has the database open for writing; its later commits are not replicated unless this host resumes as the primary", "path", p.shown)
	}
	if p.app != nil && p.app.survived { // no host may count this as a fence
		beat.Supervised, err = false, cmp.Or(err, errors.New("a process of the application survived SIGKILL"))
	}
	beat.State, beat.Complete = replica.Stopped, err == nil && !otherWriter && (beat.Supervised || !why.fenced)
	beat.OtherWriter = beat.Supervised && (otherWriter && err == nil || errors.Is(err, errUnmarked))
	beat.Resigned, beat.Crashed = why.resigned, why.crashed
	beat.Waiting, beat.Probation, beat.HandedBack = why.fenced, false, why.handBack && beat.Complete
	if why.handBack && otherWriter {
		err = cmp.Or(err, errors.New("another program has it open"))
	}
	if err = cmp.Or(err, p.writeLastHeartbeat(m.epoch, beat)); errors.Is(err, dbfile.ErrReplaced) {
		return fmt.Errorf("the last commits could not be uploaded: %w", err)
	} else if err != nil {
		return fmt.Errorf("the last commits may be only in %s; start again to upload them: %w", p.shown, err)
	}
	p.stoppedCleanly = beat.Complete
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_ = p.replica.Publish(ctx, m.epoch) // after a very short run
	if beat.Linked && why == (ending{}) && !p.hasStandby() {
		p.Log.Warn("`litestream restore` cannot read this epoch until the next primary has copied its base; `holdfast sqlite restore` can", "epoch", m.epoch.Number)
	}
	p.Log.Info("stopped", "epoch", m.epoch.Number, "txid", beat.TXID, "complete", beat.Complete)
	return nil
}

// fenceOthers keeps a program outside the application, such as a console, from writing to a file
// that is about to be superseded. It reports whether the upload at verified has its last commit.
func (p *primary) fenceOthers(verified replica.Position) bool {
	err := p.writeLocks.Fence()
	if err == nil {
		err = p.disk.fence() // also the files that were not locked
	}
	if err != nil {
		p.Log.Warn("cannot keep another program from writing", "error", err)
		return false
	}
	p.Log.Warn("another program has the database open; its queries fail until it reconnects on the primary", "path", p.shown)
	end, whole := p.disk.stagedEnd(context.Background(), byWAL)
	return whole && end == verified
}

// writeLastHeartbeat says that no application runs in e. A request that fails may still
// arrive at any later time, so e is not resumed unless every one was answered.
func (p *primary) writeLastHeartbeat(e *replica.Epoch, beat replica.Heartbeat) (err error) {
	saved := p.dir.save(state{Role: rolePrimary, Closing: e.Number}) == nil // a full disk must not block a handover
	for try := range 3 {
		if err = p.keeper.Leave(context.Background(), beat); err == nil && try == 0 && saved {
			_ = p.dir.save(state{Role: rolePrimary})
		}
		if err == nil || !saved {
			break
		}
	}
	return err
}

// flush marks the end of the databases, and uploads their last commits.
func (p *primary) flush(patience time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), flushLimit)
	defer cancel()
	marked := p.writer.inPlace()
	if marked == nil {
		finished := p.monitor.files.finish(ctx)
		ended := p.markEnd() // in any case
		marked = joinMarkErrors(finished, ended)
	} else if _, err := p.db.WAL(); err != nil || !errors.Is(marked, dbfile.ErrReplaced) {
		return marked
	}
	if errors.Is(marked, dbfile.ErrReplaced) {
		return errors.Join(marked, p.monitor.files.salvage(ctx, patience))
	}
	if err := cmp.Or(p.awaitUploads(ctx, patience), marked); err != nil || !p.automatic {
		return err
	}
	// A console, a cron job or Litestream's checkpoint may have committed meanwhile. A standby would take over without that.
	if p.hosts.alone() && (p.monitor.hasLastCommits() || !p.hasStandby()) { // one may have started since the last listing
		return nil
	}
	if p.lockWrites(); p.monitor.hasLastCommits() {
		return nil
	}
	return p.awaitUploads(ctx, patience)
}

// lockWrites keeps other programs from committing until shutDown has fenced them, or has found none.
func (p *primary) lockWrites() {
	var paths []string
	if p.directory == nil { // only holdfast writes to a catalog
		paths = append(paths, p.Path)
	}
	for _, f := range p.monitor.files.list() {
		paths = append(paths, f.Path)
	}
	for _, path := range paths {
		if err := p.writeLocks.Add(path); err != nil {
			p.Log.Warn("cannot keep other programs from writing", "error", err)
		}
	}
}

// awaitUploads waits until every commit so far has been read back from the bucket, and checks that the epoch can be restored.
func (p *primary) awaitUploads(ctx context.Context, patience time.Duration) error {
	for began := time.Now(); ctx.Err() == nil; {
		m := p.monitor
		m.uploadNow.send()
		var damage error
		m.update(func() { damage = m.damage })
		through, moved := m.replicatedThrough()
		done := through.After(began)
		if !done && time.Since(began) > patience && time.Since(moved) > patience {
			break
		}
		if done && damage == nil {
			damage = p.checkRestorable(ctx)
			if !errors.Is(damage, replica.ErrDamaged) {
				return damage
			}
		}
		if damage != nil {
			if m.reportDamage(damage); p.repaired.After(began) || p.repair() != nil {
				return damage
			}
		}
		select {
		case <-p.litestream.done(): // an init system may have signalled every process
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
func (p *primary) markEnd() error {
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	e := p.monitor.epoch
	err := p.db.Mark(e.Database, e.Number)
	if errors.Is(err, dbfile.ErrLocked) {
		err = classified{err, errUnmarked}
	}
	if p.pinnedAt > 0 {
		err = cmp.Or(err, p.db.Pin())
	}
	return err
}

// joinMarkErrors is errors.Join, but returns errUnmarked only if nothing else failed.
func joinMarkErrors(all ...error) error {
	others := slices.DeleteFunc(slices.Clone(all), func(err error) bool { return errors.Is(err, errUnmarked) })
	return cmp.Or(errors.Join(others...), errors.Join(all...))
}

// checkRestorable fails if the epoch's record or one of its files is missing or damaged.
func (p *primary) checkRestorable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	m := p.monitor
	_, err := p.replica.Successor(ctx, m.epoch)
	if err == nil {
		_, err = m.auditor.Audit(ctx, m.position(), replica.Minimal, 64<<20)
	}
	if err == nil {
		err = m.files.audit(ctx)
	}
	return err
}
