package host

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Upstream is what another host last read about the primary. It is safe for concurrent use.
type Upstream struct {
	mu   sync.Mutex
	last PrimaryView

	cannotReport atomic.Bool
}

// PrimaryView is the result of one look at the primary's heartbeat.
type PrimaryView struct {
	Read    time.Time
	Stamp   string // of the heartbeat
	Owner   replica.Owner
	Alarms  []replica.Alarm
	Stopped bool // it has said so
	Down    bool // or its heartbeats have ended
	Running bool // it is neither stopping nor stopped
	// WrittenAfter is the last look that found an earlier heartbeat, so it needs no clock of another host. Record sets it.
	WrittenAfter time.Time
	Link         *replica.Link
	Alone        bool // it runs, and has not taken a lease yet
}

func (u *Upstream) View() PrimaryView {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.last
}

// Record ignores a look that began before the last one.
func (u *Upstream) Record(v PrimaryView) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if v.Read.Before(u.last.Read) {
		return
	}
	v.WrittenAfter = u.last.WrittenAfter
	if u.last.Stamp != "" && v.Stamp != u.last.Stamp {
		v.WrittenAfter = u.last.Read
	}
	u.last = v
}

// ReadPrimary reads the heartbeat of the current epoch.
func (n *Host) ReadPrimary(ctx context.Context, current *replica.Epoch, began time.Time) (replica.Heartbeat, error) {
	beat, err := n.Replica.Heartbeat(ctx, current)
	if err != nil {
		return beat, err
	}
	if last := n.Upstream.View(); last.Stamp != "" && last.Stamp != beat.Stamp() && beat.State == replica.Running {
		n.Newcomer.Store(false)
	}
	stamp, beat := beat.Stamp(), n.AsHeard(beat)
	n.Upstream.Record(PrimaryView{
		Read: began, Stamp: stamp, Owner: current.Owner, Alarms: replica.PrimaryAlarms(current, beat),
		Stopped: beat.State == replica.Stopped, Down: !beat.Alive(), Running: beat.State == replica.Running,
		Link: beat.Link, Alone: beat.Alone() && beat.Alive(),
	})
	return beat, nil
}

// PrimaryIsSteady reports whether this host is the standby of a primary that has just said so on the link.
func (n *Host) PrimaryIsSteady() bool {
	_, steady := n.Receiver.Steady()
	return steady
}

// AsHeard gives a steady heartbeat the usual timing, if this standby knows that the steady state has ended.
// A primary that runs writes its next heartbeat then, so this one need not count for longer.
func (n *Host) AsHeard(beat replica.Heartbeat) replica.Heartbeat {
	heard := n.Receiver.State().SteadyAt
	if !beat.Steady || heard == 0 || beat.Link == nil || beat.Link.Standby.Node != n.Dir.Owner.Node || n.PrimaryIsSteady() {
		return beat
	}
	usual := n.Timing()
	beat.Time = timemath.Later(beat.Time, time.Now().Add(heard-n.Clock()-usual.Heartbeat))
	beat.Steady, beat.Period, beat.Poll = false, usual.Heartbeat.Seconds(), usual.Poll.Seconds()
	return beat
}

// overdueSurvey is the age at which a standby's own look at the primary is late.
func (n *Host) overdueSurvey() time.Duration { return n.Timing().Survey + n.Interval + time.Second }

// WatchPrimary looks at the primary whenever a restore, a copy or a wait keeps this host's role from doing so.
func (n *Host) WatchPrimary(ctx context.Context) {
	routine.Every(ctx, n.Timing().Survey, func() {
		began := time.Now()
		if !n.Joined.Load() || n.PrimaryIsSteady() || n.CurrentHealth().Role == replica.RolePrimary || began.Sub(n.Upstream.View().Read) < n.overdueSurvey() {
			return
		}
		_ = n.lookAtPrimary(ctx, began) // the role reports trouble with the bucket
	})
}

// lookAtPrimary updates n.Upstream, if there is a current epoch.
func (n *Host) lookAtPrimary(ctx context.Context, began time.Time) error {
	h, err := n.Replica.History(ctx)
	if err != nil || h.Current == nil {
		return err
	}
	_, err = n.ReadPrimary(ctx, h.Current, began)
	return err
}

// amendStarting adds the loss of another host's primary to the health of a host that has no role yet.
func (n *Host) amendStarting(h *health.Health) {
	v := n.Upstream.View()
	if h.Role != replica.RoleStarting || v.Owner.Node == n.Dir.Owner.Node || time.Since(v.Read) > 3*n.overdueSurvey() {
		return
	}
	for _, a := range v.Alarms {
		if a.Name == alarm.SQLiteNoPrimary {
			h.Alarms, h.Primary = append(h.Alarms, a), v.Owner.Host
		}
	}
}

// HearsPrimary reports whether a primary keeps sending on the link, or answering a spare, which shows that it runs.
func (n *Host) HearsPrimary() bool {
	s := n.Receiver.State()
	return s.Met && n.Clock()-max(s.Heard, s.Greeted) < failover.MinLease/2
}

// SawPrimaryElsewhere reports whether another host has shown within that time that it runs as the primary.
// An older sign may be the last one of a dead host.
func (n *Host) SawPrimaryElsewhere(ctx context.Context, within time.Duration) bool {
	if n.CurrentHealth().Role != replica.RoleStandby {
		return false
	}
	link, since := n.Receiver.State(), time.Now().Add(-within)
	heard := link.Met && n.Clock()-max(link.Heard, link.Greeted) < within
	if n.PrimaryIsSteady() {
		return heard
	}
	if time.Since(n.Upstream.View().Read) > min(within, n.Timing().Heartbeat/2) {
		if err := n.lookAtPrimary(ctx, time.Now()); err != nil {
			return heard
		}
	}
	v := n.Upstream.View()
	isAlive := heard || v.WrittenAfter.After(since)
	return isAlive && v.Running && v.Owner.Node != n.Dir.Owner.Node
}
