package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/alerts"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	// MaxPause is how long an application stays paused under `run`. Until then the file is not sealed, although another host may have taken over.
	MaxPause = 2 * time.Minute
	// aloneAfter is how long the standbys must be gone before the lease is lengthened. A deploy takes less.
	aloneAfter = 2 * time.Minute

	// briefPause is the length up to which a pause is an ordinary delay, as when the standby is given up.
	briefPause = 2 * time.Second
	pausePoll  = 250 * time.Millisecond
)

// ErrLeaseEnded means that the application was killed for want of a lease.
var ErrLeaseEnded = errors.New("--fence-after")

// mayBeAlone reports whether the lease is longer without standbys.
func (p *Primary) mayBeAlone() bool { return p.Stretch && p.keeper.Lease < failover.LongLease }

// fitLease shortens the lease for a first standby, or lengthens it once there is none.
func (p *Primary) fitLease(hasStandby bool) {
	switch alone := p.keeper.Alone(); {
	case hasStandby && alone:
		p.noteShortLease(p.monitor.Epoch)
		p.keeper.Join()
		p.monitor.beatNow.Send()
		p.Log.Info("found a standby, shortening the lease", "fence_after", p.keeper.Lease)
	case !hasStandby && !alone:
		p.renewEpoch(epochChange{alone: true}, "the lease is longer without a standby")
	}
}

// noteShortLease keeps a later run from resuming e with the long lease.
func (p *Primary) noteShortLease(e *replica.Epoch) {
	p.Dir.ShortLease = e.Number
	_ = p.SavePrimary(p.Dir.Closing, p.Dir.SealAtStart) // a full disk is when the standby is needed most
}

func (p *Primary) leaseEnded() error {
	cause := errors.New("no answer came in time")
	if m := p.monitor; m != nil {
		m.update(func() { cause = cmp.Or(m.claimErr, m.beatErr, cause) })
	}
	if p.Stretch {
		p.Fitted = p.keeper.Fitting()
	}
	if p.app != nil && !p.Lease.LastPause().Lasts() { // otherwise watchPauses tells
		p.Notices.Interrupted(alerts.Interruption{Began: time.Now(), Killed: true})
	}
	// Only its text: a refusal by the bucket is no reason to give up.
	return fmt.Errorf("stopped the application because the lease in %s could not be renewed for %s (%w): %s", p.Replica.URL(), p.keeper.InForce(), ErrLeaseEnded, cause.Error())
}

// watchPauses follows each pause of the application until ctx ends.
func (p *Primary) watchPauses(ctx context.Context) {
	var followed failover.Instant
	for running := true; running; {
		running = p.Lease.Changed.Await(ctx, time.Hour)
		for pause := p.Lease.LastPause(); pause.Began != followed; pause = p.Lease.LastPause() {
			followed = pause.Began
			p.followPause(ctx, pause)
		}
	}
}

// cannotResume reports whether waiting is of no use: the epoch's record is gone, or the bucket is so slow that the next run needs a longer lease.
func (p *Primary) cannotResume() bool {
	var damaged bool
	m := p.current.Load()
	m.update(func() { damaged = errors.Is(m.claimErr, replica.ErrDamaged) })
	return damaged || p.Stretch && !p.keeper.Alone() && p.keeper.Fitting() > p.keeper.Lease
}

// followPause logs a pause, and tells of it once. One that is not brief also raises an alarm.
func (p *Primary) followPause(ctx context.Context, pause child.Pause) {
	i := alerts.Interruption{Began: time.Now().Add(pause.Began - p.Clock())}
	p.Log.Info("paused the application, because the lease could not be renewed", "standby", p.describeLink().Standby.Host, "fence_after", p.keeper.InForce())
	p.service.Suspend(true)
	defer p.service.Suspend(false)
	alarmTold := p.Notices.HasTold(alarm.SQLiteBucket) // while the application still ran
	told := false
	first := pause.Began
	for pause.Began == first && pause.Lasts() && p.Lease.Err() == nil && ctx.Err() == nil {
		if alarmTold && !told && time.Since(i.Began) >= briefPause {
			told = true
			p.Notices.Interrupted(i)
		}
		if p.cannotResume() {
			p.Lease.End()
		}
		p.Lease.Changed.Await(ctx, pausePoll)
		pause = p.Lease.LastPause()
	}
	i.Length, i.Resumed = time.Since(i.Began), pause.Began != first || !pause.Lasts()
	i.Killed = !i.Resumed
	if i.Resumed {
		p.Log.Info("resumed the application", "paused_for", i.Length.Round(time.Millisecond))
		p.current.Load().beatNow.Send()
	}
	toldOtherwise := !alarmTold && p.Notices.HasTold(alarm.SQLiteBucket) // by that alarm's message
	if brief := i.Resumed && i.Length < briefPause; !told && !toldOtherwise && !brief {
		p.Notices.Interrupted(i)
	}
}
