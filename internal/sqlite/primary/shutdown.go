package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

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
func (p *Primary) fence(next *replica.Epoch) role.Outcome {
	if !next.Started.IsZero() {
		p.giveWay(next)
		return p.fencedBy(next)
	}
	p.noteClaim(next)
	p.host.ForgetSolitude()
	defer routine.Background(p.Lease, p.killIfHeld)()
	if err := p.shutDown(ending{fenced: true}); err != nil {
		p.host.Log.Error("handover incomplete", "error", err)
	}
	return p.fencedBy(next)
}

// killIfHeld cuts the stop for a claim short if the standby has stalled. That can no longer be given up,
// so the application would wait for its commit until the stop's timeout.
func (p *Primary) killIfHeld(ctx context.Context) {
	for wait.Until(ctx, poll, p.sender.HasCommitAwaitingRecord) == nil && wait.Sleep(ctx, fenceGrace) {
		if p.sender.HasCommitAwaitingRecord() {
			p.host.Log.Warn("killing the application, because its commit cannot be confirmed")
			p.Lease.End()
			return
		}
	}
}

func (p *Primary) fencedBy(next *replica.Epoch) role.Outcome {
	return role.Outcome{Event: role.Fenced, Err: p.host.SupersededBy(next)}
}

func (p *Primary) noteClaim(next *replica.Epoch) {
	p.claimed.Store(true)
	p.host.Log.Warn("newer epoch claimed, stopping", "epoch", next.Number, "host", next.Host)
	if p.host.Exec == "" {
		p.host.Log.Error("stop the application: holdfast did not start it, and its writes are no longer replicated")
	}
}

// giveWay stops the applications at once, because the database has gone on without them in current. That may be nil.
func (p *Primary) giveWay(current *replica.Epoch) {
	p.monitor.Load().markStopping()
	p.Lease.ForbidPause()
	p.sender.Stop()
	if current != nil {
		p.noteClaim(current)
	}
	p.stopApplications(fenceGrace)
	if current != nil && p.host.IsLone() {
		p.host.Notices.FoundSuccessor(current)
	}
	p.host.ForgetSolitude()
}

// prepareStop does what it can while the application still serves: it uploads a backlog, and waits out the pause between two heartbeats.
// It gives up when app, which may be nil, exits.
func (p *Primary) prepareStop(app *child.Process) {
	const patience, limit = 2 * time.Second, 20 * time.Second // without progress, and in all
	m, began, isLone := p.monitor.Load(), time.Now(), p.host.IsLone()
	if m.isDetached {
		return
	}
	ctx, cancel := context.WithTimeout(p.Lease, limit)
	defer cancel()
	defer routine.Background(ctx, func(ctx context.Context) {
		_ = wait.Until(ctx, 10*time.Millisecond, func() bool { // either way, the preparation is over
			return app.Exited() || m.isClaimed() || p.Lease.LastPause().Lasts()
		})
		cancel()
	})()
	upload, giveUp := context.WithCancel(ctx)
	defer giveUp()
	go func() {
		_ = wait.Until(upload, poll, func() bool {
			awaitsBucket := isLone && m.silence() > time.Since(began) && m.silence() < limit // the stop would do so without the application
			return time.Since(timemath.Later(began, p.writer.Status().Moved)) > patience && !awaitsBucket
		})
		giveUp()
	}()
	if p.writer.Secure(upload, true) != nil { // the stop tries again, and says what is wrong
		return
	}
	p.awaitCopies()
	renewal, stopRenewing := context.WithTimeout(ctx, patience)
	defer stopRenewing()
	m.leaveSteadinessForGood(renewal)
	turn, stopWaiting := context.WithTimeout(ctx, patience)
	defer stopWaiting()
	p.keeper.MakeWay(turn)
}

// awaitCopies gives a primary that stops a moment to leave a plain Litestream replica behind.
func (p *Primary) awaitCopies() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_ = wait.Until(ctx, poll, func() bool { return !p.writer.Status().NeedsBase }) // otherwise the next primary copies them
}

// shutDown stops the application, uploads its last commits, seals the files if the plan says so, and reports that in the heartbeat.
func (p *Primary) shutDown(why ending) error {
	h := p.host
	p.endApplications()
	if m := p.monitor.Load(); m.isDetached {
		p.yielding = false
		return p.explainIncomplete(why, cmp.Or(m.claimError(), errors.New("the bucket has not answered since the start")))
	}
	request, err := p.uploadLastCommits(why)
	if err == nil && why == (ending{}) {
		p.awaitCopies()
	}
	grace := replica.RequestTimeout
	if err != nil { // otherwise the marks at the end have flushed them
		_ = h.Disk.FlushWALs()
		grace = 0
	}
	request.Watched = p.writer.InPlace() == nil
	m := p.monitor.Load()
	m.stop()
	beat := m.report()
	closed := p.writer.Close(grace)
	beat.FilesStored, beat.Checkpoint = err == nil && closed.FilesStored, max(beat.Checkpoint, closed.Checkpointed)
	if othersMayLead := !why.toGuest && request.Standbys != plan.NoStandby; othersMayLead {
		h.ForgetSolitude()
	}
	if h.IsLone() {
		_ = h.SaveSolitude(solitudeAt(h, m.epoch, beat)) // otherwise it keeps an earlier revision
	}
	err = p.sealAtStop(why, request, &beat, err)
	reportErr := p.writeLastHeartbeat(m.epoch, beat, h.Dir.SealAtStart && request.Standbys != plan.NoStandby)
	if err = cmp.Or(err, reportErr); err != nil {
		return p.explainIncomplete(why, err)
	}
	h.StoppedCleanly = beat.Complete
	if beat.NeedsBase && why == (ending{}) && request.Standbys != plan.MayTakeOver {
		h.Log.Warn("`litestream restore` cannot read this epoch until the next primary has copied its base; `holdfast sqlite restore` can", "epoch", m.epoch.Number)
	}
	h.Log.Info("stopped", "epoch", m.epoch.Number, "txid", beat.TXID, "complete", beat.Complete)
	return nil
}

// endApplications returns when no application can commit.
func (p *Primary) endApplications() {
	p.monitor.Load().markStopping()
	p.app.service.Ended(nil)
	grace := p.host.StopTimeout
	if p.writer.InPlace() != nil { // further commits would be lost
		grace = min(grace, fenceGrace)
	}
	p.Lease.ForbidPause()
	p.stopApplications(grace)
	p.stopShipping()
	p.Lease.End()
	p.host.Dir.ReleaseReserve()
}

// flushPatience is how long the last upload may make no progress. An outage counts from its start.
func (p *Primary) flushPatience(why ending) time.Duration {
	m := p.monitor.Load()
	if why.unfit || p.sender.HasCurrentStandby() && m.isCutOff() { // that has every commit, and waits for this host
		return resignFlush
	}
	if m.bucketError() != nil || m.silence() > 2*m.timing.Heartbeat {
		return max(replicator.FlushTimeout-m.silence(), resignFlush)
	}
	return replicator.FlushTimeout
}

func (p *Primary) explainIncomplete(why ending, err error) error {
	if why.isPlanned() && !errors.Is(err, replicator.ErrUnmarked) {
		err = errkind.With(err, errkind.ErrIncomplete)
	}
	if errors.Is(err, dbfile.ErrReplaced) {
		return fmt.Errorf("the last commits could not be uploaded: %w", err)
	}
	return fmt.Errorf("the last commits may be only in %s; start again to upload them: %w", p.host.Shown, err)
}

// sealAtStop seals the closed files if the plan says so, and turns beat into the last heartbeat.
// uploadErr is the result of the last upload. It returns that of the stop.
func (p *Primary) sealAtStop(why ending, request plan.Request, beat *replica.Heartbeat, uploadErr error) error {
	request.OtherWriter = !why.toGuest && !request.LocksWriters() && p.keepsOtherWriter(request)
	sealed := p.seal(request, replica.Position{Epoch: p.Epoch().Number, TXID: beat.TXID})
	otherWriter := !sealed && (request.Seals() || request.OtherWriter)
	err := uploadErr
	if otherWriter && err == nil {
		p.host.Log.Warn("another program may commit after the last upload, and that is replicated only if this host resumes as the primary", "path", p.host.Shown)
	}
	if p.app.process != nil && p.app.process.Survived { // no host may count this as a fence
		beat.Supervised, err = false, cmp.Or(err, errors.New("a process of the application survived SIGKILL"))
	}
	lacksOnlyOthers := otherWriter && err == nil || errors.Is(err, replicator.ErrUnmarked)
	beat.State, beat.Complete = replica.Stopped, err == nil && !otherWriter
	beat.Sealed, beat.LeftWritable, beat.OtherWriter = sealed && beat.Complete, !request.Seals(), beat.Supervised && lacksOnlyOthers
	beat.Resigned, beat.Crashed = why.resigned, why.crashed
	beat.Waiting, beat.Probation, beat.HandedBack = why.fenced, false, why.handBack && beat.Complete
	if why.handBack && otherWriter {
		return cmp.Or(err, errors.New("another program has a write transaction open"))
	}
	return err
}

// uploadLastCommits also finds out what the plan needs to know about the other hosts.
// Before a seal it takes the write locks, and uploads what a console, a cron job or a checkpoint has committed meanwhile.
func (p *Primary) uploadLastCommits(why ending) (plan.Request, error) {
	patience, presumed := p.flushPatience(why), p.host.PresumedStandbys()
	request := plan.Request{Event: plan.Stop, Supervised: p.host.Exec != "", Yielding: why.fenced || why.handBack || why.resigned}
	var reports sync.WaitGroup
	if why.toGuest { // a standby waits for a host that stays writable as it does after a crash, which leaves the guest time
		request.Standbys = plan.AllStopped
	} else if !request.Yielding {
		reports.Go(func() { request.Standbys = p.host.Standbys(presumed) })
	}
	err := p.writer.Flush(patience, p.changeEpoch)
	reports.Wait()
	if err != nil || !request.Seals() {
		return request, err
	}
	if request.LocksWriters() { // sooner, a checkpoint that is due would wait for its busy timeout
		p.writer.LockOthers()
	}
	return request, p.writer.FlushAgain(patience, p.changeEpoch)
}

// keepsOtherWriter reports whether another program has a file open for writing. Before a seal, a cron job gets a moment to end.
func (p *Primary) keepsOtherWriter(r plan.Request) bool {
	const moment = 500 * time.Millisecond
	for began := time.Now(); p.host.Disk.HasWriter(); time.Sleep(10 * time.Millisecond) {
		if !r.Seals() || time.Since(began) > moment {
			return true
		}
	}
	return false
}

// seal reports whether the files are sealed, and the upload at verified has their last commit.
func (p *Primary) seal(r plan.Request, verified replica.Position) bool {
	p.yielding = false
	if !r.Seals() {
		return false
	}
	if err := p.host.Disk.CarryOut(context.Background(), r); err != nil {
		p.host.Log.Warn("cannot keep other programs from writing", "error", err)
		return false
	}
	end, known := p.host.Disk.SealedEnd(context.Background())
	return known && end == verified
}

// writeLastHeartbeat says that no application runs in e. A request that fails may still
// arrive at any later time, so e is not resumed unless every one was answered.
func (p *Primary) writeLastHeartbeat(e *replica.Epoch, beat replica.Heartbeat, sealAtStart bool) (err error) {
	saved := p.host.SavePrimary(e.Number, sealAtStart) == nil // a full disk must not block a handover
	for try := range 3 {
		if err = p.keeper.Leave(context.Background(), beat); err == nil && try == 0 && saved {
			_ = p.host.SavePrimary(0, sealAtStart)
		}
		isOfUse := beat.Complete || !p.host.IsLone()
		if err == nil || !saved || !isOfUse {
			break
		}
	}
	return err
}
