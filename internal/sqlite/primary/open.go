package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// RunAdmitted runs the primary on a file that was admitted with e. If txid is not 0, the current
// epoch is this host's and may resume after that upload. Otherwise the file begins a new one.
func RunAdmitted(ctx context.Context, n *host.Host, h replica.History, e plan.Evidence, txid uint64) error {
	p := newPrimary(n)
	defer p.close()
	// A delayed heartbeat of the last run must not understate how long the application may run.
	lease := cmp.Or(replica.Seconds(e.Beat.UsualLease), e.Beat.Lease())
	if err := n.Disk.FlushWALs(); err != nil { // the standby is about to be given up
		return fmt.Errorf("flush the last commits: %w", err)
	}
	if txid > 0 && (lease == 0 || lease >= p.keeper.Lease) {
		t := Tenure{Epoch: h.Current, txid: txid, previous: e.Beat, Exits: e.Beat.Exits, Alone: e.Beat.Alone() && n.Dir.ShortLease != h.Current.Number}
		if t.Alone && !p.mayBeAlone() {
			p.noteShortLease(t.Epoch)
		}
		t, resumes, err := p.tryResuming(ctx, t, e.Sealed)
		if err != nil {
			return err
		}
		if resumes || p.postponeUploads() {
			return p.run(ctx, t)
		}
	}
	return p.runNewEpoch(ctx, h, e)
}

// startsBesideWriter reports whether the application should start although another program's transaction
// holds up a snapshot. It can read meanwhile. With automatic failover, a standby takes over instead.
func (p *Primary) startsBesideWriter() bool { return p.Exec != "" && !p.Automatic }

// postponeUploads reports whether the run begins as one whose Litestream waits for a write transaction
// to end. The old epoch then gets heartbeats, but no upload, until a new one replaces it.
func (p *Primary) postponeUploads() bool {
	if !p.startsBesideWriter() || !errors.Is(p.writer.PrepareWrites(), dbfile.ErrLocked) {
		return false
	}
	if _, err := p.DB.Marker(); err != nil { // the heartbeats need its revision
		return false
	}
	p.postponed = true
	p.leaving.Store(true)
	return true
}

// awaitWriter takes the place of Litestream's launch in a run whose uploads are postponed.
func (p *Primary) awaitWriter() {
	p.Log.Warn("uploads begin when another program's write transaction ends", "path", p.Shown)
	p.monitor.update(func() { p.monitor.locked = true })
	p.retry = time.After(restartDelay)
}

// beginPostponed is the last attempt of a primary that stops while its uploads are postponed.
func (p *Primary) beginPostponed() error {
	if !p.postponed {
		return nil
	}
	if err := p.restartLitestream(); err != nil {
		return fmt.Errorf("uploads have not begun: %w", err)
	}
	return nil
}

// RunPromoted runs the primary on a standby's file, whose epoch has started.
func RunPromoted(ctx context.Context, n *host.Host, t Tenure) error {
	p := newPrimary(n)
	defer p.close()
	p.hosts.expected = true
	if err := p.open(ctx, true); err != nil {
		return err
	}
	if err := p.writer.PrepareWrites(); err != nil {
		return err
	}
	return p.run(ctx, t)
}

// tryResuming opens the file, and reports whether Litestream can continue t's epoch in it.
// A file that a standby may take for complete stays as it is until no other host can take over without waiting for this one.
func (p *Primary) tryResuming(ctx context.Context, t Tenure, sealed bool) (_ Tenure, resumes bool, err error) {
	p.Replica.ContinueAfter(t.Epoch.Number, t.previous)
	if sealed || t.previous.Complete && !t.previous.LeftWritable { // an earlier release stops so without a seal
		if err := p.announce(ctx, t); err != nil {
			_, p.yielding = errors.AsType[*FencedError](err)
			return t, false, err
		}
		t.announced, t.previous.Sealed = true, false
	}
	if err := p.open(ctx, sealed); err != nil {
		return t, false, err
	}
	return t, p.writer.PinWAL(t.Epoch, t.txid, func() {}), nil
}

// runNewEpoch runs the primary in a new epoch that begins with a snapshot of the admitted file.
func (p *Primary) runNewEpoch(ctx context.Context, h replica.History, e plan.Evidence) error {
	prepare := func() error {
		if err := p.open(ctx, e.Sealed); err != nil {
			return err
		}
		return p.writer.PrepareWrites()
	}
	if !e.Sealed { // an epoch can resume beside a console's transaction, but not begin
		if err := prepare(); err != nil {
			return err
		}
	}
	epoch, err := p.NextEpoch(ctx, h, e.Marker.Database, &e)
	if err != nil {
		return err
	}
	if e.Sealed {
		if err := prepare(); err != nil {
			return err
		}
	}
	first := h.Current == nil || h.Current.Number == 0
	return p.run(ctx, Tenure{Epoch: epoch, Exits: e.Beat.Exits, Alone: first || e.Beat.Alone()})
}

// newPrimary returns a primary that has not opened its file.
func newPrimary(n *host.Host) *Primary {
	var maxPause time.Duration
	if n.Automatic { // the other commands exit at the end of the lease
		maxPause = MaxPause
	}
	p := &Primary{Host: n, File: n.File, Lease: child.NewLease(n.Clock, maxPause), reloads: make(chan chan<- restart)}
	p.replaceEpoch, p.guests = p.changeEpoch, guest.NewGuests(n.Dir, p.Lease, n.Log)
	lease := max(n.FenceAfter, n.Stretched)
	p.sender, p.bypasses = p.newSender(lease), make(chan bypass.Commit, bypassBacklog)
	p.keeper = &failover.Keeper{Replica: n.Replica, Clock: n.Clock, Lease: lease, Holder: p.sender}
	return p
}

// open saves the role, unseals the file and opens it, unless that is done. If the file was sealed, close seals it again after a failed start.
func (p *Primary) open(ctx context.Context, sealed bool) error {
	if p.writer != nil {
		return nil
	}
	p.StoppedCleanly, p.yielding = false, sealed
	if err := p.SavePrimary(p.Dir.Closing, p.Dir.SealAtStart); err != nil {
		return err
	}
	if err := p.Disk.CarryOut(ctx, plan.Request{Event: plan.Lead}); err != nil {
		return err
	}
	w, err := p.openWriter(ctx)
	if err == nil {
		p.writer = w
	}
	return err
}

// close closes the files, and seals them if the run has ended without a shutDown.
func (p *Primary) close() {
	p.sender.Close()
	p.tree.Close()
	if p.writer != nil {
		p.writer.Close()
	}
	p.capture.Close()
	for _, l := range p.writeLocks {
		l.Close()
	}
	if p.yielding {
		p.Yield(p.watched)
	}
}

// announce sends the first heartbeat of an epoch that resumes, before its file is open. It fails if another host has a claim.
func (p *Primary) announce(ctx context.Context, t Tenure) error {
	last, timing := t.previous, p.leaseTiming()
	next, err := p.firstHeartbeat(ctx, t, func() replica.Heartbeat {
		return replica.Heartbeat{
			State: replica.Running, Entering: true, Supervised: p.Exec != "", Automatic: p.Automatic, Unanswered: p.HealthURL != "",
			TXID: last.TXID, Revision: last.Revision, Checkpoint: last.Checkpoint, Verified: last.Verified, Streams: last.Streams,
			NeedsBase: last.NeedsBase, Exits: last.Exits, Link: p.describeLink(),
			Period: timing.Heartbeat.Seconds(), Poll: timing.Poll.Seconds(), StopTimeout: p.StopTimeout.Seconds(),
		}
	})
	if err != nil || next == nil {
		return err
	}
	if last.State == replica.Stopped { // it still holds, so nobody needs to wait
		_ = p.writeLastHeartbeat(t.Epoch, last, p.Dir.SealAtStart)
	}
	return &FencedError{Next: next, Refusal: p.SupersededBy(next)}
}

// leaseTiming is the timing for the lease in force.
func (p *Primary) leaseTiming() host.Timing {
	settings := p.Settings
	settings.FenceAfter = p.keeper.Lease
	return settings.Timing()
}
