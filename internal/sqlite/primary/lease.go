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
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
)

const (
	// briefPause is the length up to which a pause is an ordinary delay, as when the standby is given up.
	briefPause = 2 * time.Second
	pausePoll  = 250 * time.Millisecond
)

func (p *Primary) leaseEnded() role.Outcome {
	cause := errors.New("no answer came in time")
	if m := p.monitor.Load(); m != nil {
		cause = cmp.Or(m.bucketError(), cause)
	}
	if p.host.Stretch {
		p.host.Fitted = p.keeper.Fitting()
	}
	if p.app.process != nil && !p.Lease.LastPause().Lasts() { // otherwise watchPauses tells
		p.host.Notices.Interrupted(alerts.Interruption{Began: time.Now(), Killed: true})
	}
	// Only its text: a refusal by the bucket is no reason to give up.
	err := fmt.Errorf("stopped the application because the lease in %s could not be renewed for %s (--fence-after): %s", p.host.Replica.URL(), p.keeper.Lease, cause.Error())
	return role.Outcome{Event: role.LeaseEnded, Err: err}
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
	needsLongerLease := p.host.Stretch && p.keeper.Fitting() > p.keeper.Lease
	return needsLongerLease || errors.Is(p.monitor.Load().claimError(), replica.ErrDamaged)
}

// followPause logs a pause, and tells of it once. One that is not brief also raises an alarm.
func (p *Primary) followPause(ctx context.Context, pause child.Pause) {
	i := alerts.Interruption{Began: time.Now().Add(pause.Began - p.host.Clock())}
	p.host.Log.Info("paused the application, because the lease could not be renewed", "standby", p.describeLink().Standby.Host, "fence_after", p.keeper.Lease)
	p.app.service.Suspend(true)
	defer p.app.service.Suspend(false)
	alarmTold := p.host.Notices.HasTold(alarm.SQLiteBucket) // while the application still ran
	told := false
	first := pause.Began
	for pause.Began == first && pause.Lasts() && p.Lease.Err() == nil && ctx.Err() == nil {
		if alarmTold && !told && time.Since(i.Began) >= briefPause {
			told = true
			p.host.Notices.Interrupted(i)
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
		p.host.Log.Info("resumed the application", "paused_for", i.Length.Round(time.Millisecond))
		p.monitor.Load().beatNow.Send()
	}
	toldOtherwise := !alarmTold && p.host.Notices.HasTold(alarm.SQLiteBucket) // by that alarm's message
	isBrief := i.Resumed && i.Length < briefPause
	hasMoved := i.Killed && p.claimed.Load() // primary_changed tells that, or else no_primary
	if !told && !toldOtherwise && !isBrief && !hasMoved {
		p.host.Notices.Interrupted(i)
	}
}
