package primary

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// A primary is lone while its own disk says that there is no other host. It then holds no lease, and can
// start without the bucket. See "A lone host" in DESIGN.md.

const (
	// solitudePause is the least time between two updates of a record that only has a later revision.
	solitudePause = 10 * time.Second
	// acceptLimit is how long a standby's greeting waits for the primary to take its lease.
	acceptLimit = 2 * time.Second
	attachRetry = time.Second
)

// solitude is what a primary knows about the existence of other hosts. It is safe for concurrent use.
type solitude struct {
	changed routine.Signal // the main loop must compare it with the disk
	saved   time.Time      // when it last did so; only it uses this

	mu sync.Mutex
	// isLone says that the last listing has shown no other host, and that none has connected since that began.
	isLone bool
	// isRecorded says that the disk may say so. No standby is accepted meanwhile.
	isRecorded bool
	met        time.Time // when a host last connected
}

// listed records the result of a listing of the hosts.
func (s *solitude) listed(isLone bool, began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isLone = isLone && s.met.Before(began)
	if s.isLone || s.isRecorded {
		s.changed.Send()
	}
}

// meet records that another host has connected, and reports whether the disk knows that there may be one.
func (s *solitude) meet() (isKnown bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isLone, s.met = false, time.Now()
	if s.isRecorded {
		s.changed.Send()
	}
	return !s.isRecorded
}

// mayRecord reports whether the host is lone. It then keeps standbys out until cleared is called.
func (s *solitude) mayRecord() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isRecorded = s.isRecorded || s.isLone
	return s.isLone
}

func (s *solitude) cleared() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isRecorded = false
}

// accept returns once the record is cleared and the lease is in force.
func (p *Primary) accept(ctx context.Context) error {
	if mutation.LoneHostAcceptsAStandby.Active() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, acceptLimit)
	defer cancel()
	if wait.Until(ctx, failover.PingPeriod/4, func() bool { return p.solitude.meet() && !p.keeper.IsLone() }) != nil {
		return errors.New("it was a lone host, and has yet to take its lease")
	}
	return nil
}

// findSolitude precedes the first heartbeat, so that an outage just after a first start pauses nothing.
func (p *Primary) findSolitude(ctx context.Context, m *monitor) {
	if p.keeper.Lease == 0 || p.keeper.IsLone() || !p.host.MayBeLone() {
		return
	}
	if _, err := m.listOthers(ctx); err == nil && p.solitude.mayRecord() {
		p.keeper.GoAlone()
	}
}

// recordSolitude has the disk and the lease follow what is known about other hosts.
func (p *Primary) recordSolitude() {
	h, m := p.host, p.monitor.Load()
	wasLone := h.IsLone()
	if !p.solitude.mayRecord() {
		p.endSolitude()
		return
	}
	record := solitudeAt(h, m.epoch, m.report())
	if record.Epoch == h.Dir.Lone.Epoch && time.Since(p.solitude.saved) < solitudePause {
		return
	}
	p.solitude.saved = time.Now()
	if err := h.SaveSolitude(record); err != nil { // the next listing tries again
		return
	}
	p.keeper.GoAlone()
	if !wasLone {
		m.beatNow.Send()
		h.Log.Info("there is no other host, so the application does not depend on the bucket")
	}
}

func solitudeAt(h *host.Host, e *replica.Epoch, beat replica.Heartbeat) statedir.Solitude {
	return statedir.Solitude{URL: h.Replica.URL(), Database: e.Database, Epoch: e.Number, Revision: beat.Revision, Checkpoint: beat.Checkpoint}
}

func (p *Primary) endSolitude() {
	h := p.host
	h.ForgetSolitude()
	if p.keeper.IsLone() {
		p.keeper.Join()
		p.monitor.Load().beatNow.Send()
		h.Log.Info("found another host, taking the lease", "fence_after", p.keeper.Lease)
	}
	if !h.IsLone() {
		p.solitude.cleared()
	}
}

// Admission judges the files, as they were at the start, once the bucket answers.
type Admission func(context.Context, replica.History) (plan.Evidence, role.Outcome)

// RunAlone runs a lone host's application although the bucket does not answer. Until admit agrees, it
// uploads no database, writes no heartbeat and does not mark the files, which are in recorded's epoch.
func RunAlone(ctx context.Context, h *host.Host, recorded plan.Evidence, admit Admission) role.Outcome {
	p := newPrimary(h)
	defer p.close()
	if err := p.open(ctx, recorded.Sealed); err != nil {
		return role.Fail(err)
	}
	if err := h.Directory.CarryOut(ctx, plan.Request{Event: plan.Lead}); err != nil { // no replicator opens them yet
		return role.Fail(err)
	}
	h.Log.Warn("starting without the bucket, because there is no other host; commits are not backed up until it answers", "url", h.Replica.URL())
	p.keeper.Detach()
	return p.run(ctx, Tenure{Epoch: recorded.Current, admit: admit})
}

// awaitBucket stands in for the heartbeats of a primary that has started without the bucket.
func (m *monitor) awaitBucket(ctx context.Context) {
	for pause := time.Duration(0); wait.Sleep(ctx, pause); pause = attachRetry {
		history, err := m.primary.host.Replica.History(ctx)
		if err != nil {
			m.update(func() { m.claimErr = err })
			continue
		}
		select {
		case m.reached <- history: // only while the main loop waits
		default:
		}
	}
}

// attach moves a primary that has started without the bucket into a new epoch. The run ends if its files are not the newest state.
func (p *Primary) attach(ctx context.Context, history replica.History, admit Admission) role.Outcome {
	h, m := p.host, p.monitor.Load()
	e, o := admit(ctx, history)
	if o.Event == role.Done {
		o = role.Fail(p.enterAdmitted(ctx, history, e))
	}
	isOver := o.Event != role.Done && o.Event != role.Failed || errors.Is(o.Err, errkind.ErrRefused)
	switch {
	case isOver:
		p.giveWay(history.Current)
		return o
	case o.Err != nil:
		m.update(func() { m.claimErr = o.Err })
		h.Log.Warn("cannot start a new epoch", "error", o.Err)
	}
	return role.Outcome{}
}

func (p *Primary) enterAdmitted(ctx context.Context, history replica.History, e plan.Evidence) error {
	if err := p.checkReplaceable(); err != nil {
		return err
	}
	if err := p.sender.Reset(ctx); err != nil {
		return err
	}
	epoch, err := p.host.NextEpoch(ctx, history, e.Marker.Database, &e)
	if err != nil {
		return err
	}
	return p.enter(ctx, replicator.Entry{Epoch: epoch})
}
