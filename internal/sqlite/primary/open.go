package primary

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// reserveInodes is how many files a directory may need to create on a full disk.
const reserveInodes = 256

// RunAdmitted runs the primary on a file that was admitted with e. If txid is not 0, the current
// epoch is this host's and may resume after that upload. Otherwise the file begins a new one.
func RunAdmitted(ctx context.Context, h *host.Host, history replica.History, e plan.Evidence, txid uint64) role.Outcome {
	p := newPrimary(h)
	defer p.close()
	if err := h.Disk.FlushWALs(); err != nil { // the standby is about to be given up
		return role.Fail(fmt.Errorf("flush the last commits: %w", err))
	}
	// A delayed heartbeat of the last run must not understate how long the application may run.
	lease := cmp.Or(replica.Seconds(e.Beat.UsualLease), e.Beat.Lease())
	if txid == 0 || lease > 0 && lease < p.keeper.Lease {
		return p.runNewEpoch(ctx, history, e)
	}
	t := Tenure{Epoch: history.Current, txid: txid, previous: e.Beat, Exits: e.Beat.Exits}
	h.Replica.ContinueAfter(t.Epoch.Number, t.previous)
	// A file that a standby may take for complete stays as it is until no other host can take over without waiting for this one.
	if mayBeTaken := e.Sealed || t.previous.Complete && !t.previous.LeftWritable; mayBeTaken {
		if o := p.announce(ctx, t); o.Event != role.Done {
			p.yielding = o.Event == role.Fenced
			return o
		}
		t.announced, t.previous.Sealed = true, false
	}
	if err := p.open(ctx, e.Sealed); err != nil {
		return role.Fail(err)
	}
	if p.writer.CanResume(t.Epoch, txid) {
		return p.run(ctx, t)
	}
	return p.runNewEpoch(ctx, history, e)
}

// RunPromoted runs the primary on a standby's file, whose epoch has started.
func RunPromoted(ctx context.Context, h *host.Host, t Tenure) (o role.Outcome) {
	if t.Ended != nil {
		defer func() { t.Ended(o.Err) }()
	}
	p := newPrimary(h)
	defer p.close()
	if err := p.openForWrites(ctx, true); err != nil {
		return role.Fail(err)
	}
	return p.run(ctx, t)
}

// runNewEpoch runs the primary in a new epoch that begins with a snapshot of the admitted file.
func (p *Primary) runNewEpoch(ctx context.Context, history replica.History, e plan.Evidence) role.Outcome {
	if !e.Sealed { // an epoch can resume beside a console's transaction, but not begin
		if err := p.openForWrites(ctx, false); err != nil {
			return role.Fail(err)
		}
	}
	epoch, err := p.host.NextEpoch(ctx, history, e.Marker.Database, &e)
	if err != nil {
		return role.Fail(err)
	}
	if e.Sealed {
		if err := p.openForWrites(ctx, true); err != nil {
			return role.Fail(err)
		}
	}
	return p.run(ctx, Tenure{Epoch: epoch, Exits: e.Beat.Exits})
}

// newPrimary returns a primary that has not opened its file.
func newPrimary(h *host.Host) *Primary {
	var maxPause time.Duration
	if h.Automatic { // the other commands exit at the end of the lease
		maxPause = h.MaxPause
	}
	p := &Primary{host: h, Lease: child.NewLease(h.Clock, maxPause), renewNow: routine.NewSignal()}
	p.app.reloads, p.guests = make(chan chan<- restart), guest.NewGuests(h.Dir, p.Lease, h.Log)
	lease := max(h.FenceAfter, h.Stretched)
	p.sender = p.newSender(lease)
	p.keeper = &failover.Keeper{Replica: h.Replica, Clock: h.Clock, Lease: lease, Holder: p.sender}
	p.solitude.changed = routine.NewSignal()
	if h.IsLone() {
		p.solitude.isLone, p.solitude.isRecorded = true, true
		p.keeper.GoAlone()
	} else {
		h.ForgetSolitude() // a record for another URL, or from before --fence-after was given
	}
	return p
}

// open saves the role, unseals the file and opens it, unless that is done. If the file was sealed, close seals it again after a failed start.
func (p *Primary) open(ctx context.Context, sealed bool) (err error) {
	h := p.host
	if p.writer != nil {
		return nil
	}
	h.StoppedCleanly, p.yielding = false, sealed
	if err := h.SavePrimary(h.Dir.Closing, h.Dir.SealAtStart); err != nil {
		return err
	}
	if err := h.Disk.CarryOut(ctx, plan.Request{Event: plan.Lead}); err != nil {
		return err
	}
	p.writer, err = p.openWriter(ctx)
	return err
}

func (p *Primary) openForWrites(ctx context.Context, sealed bool) error {
	if err := p.open(ctx, sealed); err != nil {
		return err
	}
	return p.writer.PrepareWrites()
}

// reserveSpace keeps enough for a handover on a full disk.
func (p *Primary) reserveSpace() {
	var files uint64
	if p.host.Directory != nil { // each database needs some
		files = reserveInodes
	}
	p.host.Dir.Reserve(files)
}

// close closes the files, and seals them if the run has ended without a shutDown.
func (p *Primary) close() {
	p.Lease.End()
	p.sender.Close()
	if p.writer != nil {
		p.writer.Close(0)
	}
	if p.local != nil {
		p.local.release()
	}
	if p.yielding {
		p.host.Yield(p.watched)
	}
}

// announce sends the first heartbeat of an epoch that resumes, before its file is open. It ends the step if another host has a claim.
func (p *Primary) announce(ctx context.Context, t Tenure) role.Outcome {
	h, last, timing := p.host, t.previous, p.leaseTiming()
	next, err := p.firstHeartbeat(ctx, t.Epoch, func() replica.Heartbeat {
		return replica.Heartbeat{
			State: replica.Running, Entering: true, Supervised: h.Exec != "", Automatic: h.Automatic, Unanswered: h.HealthURL != "",
			TXID: last.TXID, Revision: last.Revision, Checkpoint: last.Checkpoint, Verified: last.Verified, Streams: last.Streams,
			NeedsBase: last.NeedsBase, Exits: last.Exits, Link: p.describeLink(),
			Period: timing.Heartbeat.Seconds(), Poll: timing.Poll.Seconds(), StopTimeout: h.StopTimeout.Seconds(),
		}
	})
	if err != nil || next == nil {
		return role.Fail(err)
	}
	if last.State == replica.Stopped { // it still holds, so nobody needs to wait
		_ = p.writeLastHeartbeat(t.Epoch, last, h.Dir.SealAtStart)
	}
	return p.fencedBy(next)
}

// firstHeartbeat stores that there is no standby, writes the run's first heartbeat, and returns another host's claim if there is one.
func (p *Primary) firstHeartbeat(ctx context.Context, e *replica.Epoch, report func() replica.Heartbeat) (*replica.Epoch, error) {
	if err := p.sender.Reset(ctx); err != nil {
		return nil, err
	}
	return p.keeper.Enter(ctx, e, report)
}

// leaseTiming is the timing for the lease in force.
func (p *Primary) leaseTiming() host.Timing {
	settings := p.host.Settings
	settings.FenceAfter = p.keeper.Lease
	return settings.Timing()
}
