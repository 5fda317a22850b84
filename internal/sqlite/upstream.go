package sqlite

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// upstream is what another host last read about the primary. It is safe for concurrent use.
type upstream struct {
	mu   sync.Mutex
	last primaryView
}

// primaryView is the result of one look at the primary's heartbeat.
type primaryView struct {
	read      time.Time
	owner     replica.Owner
	alarms    []replica.Alarm
	stopped   bool // it has said so
	uncounted bool // it does not rely on this host's promises yet
}

func (u *upstream) view() primaryView {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.last
}

// record ignores a look that began before the last one.
func (u *upstream) record(v primaryView) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !v.read.Before(u.last.read) {
		u.last = v
	}
}

// readPrimary reads the heartbeat of the current epoch.
func (n *node) readPrimary(ctx context.Context, current *replica.Epoch, began time.Time) (replica.Heartbeat, error) {
	beat, err := n.replica.Heartbeat(ctx, current)
	if err != nil {
		return beat, err
	}
	n.upstream.record(primaryView{
		read: began, owner: current.Owner, alarms: replica.PrimaryAlarms(current, beat),
		stopped: beat.State == replica.Stopped, uncounted: uncounted(beat, n.identity().Member()),
	})
	return beat, nil
}

// overdueSurvey is the age at which a standby's own look at the primary is late.
func (n *node) overdueSurvey() time.Duration { return n.timing().survey + n.Interval + time.Second }

// watchPrimary looks at the primary whenever a restore, a copy or a wait keeps this host's role from doing so.
func (n *node) watchPrimary(ctx context.Context) {
	every(ctx, n.timing().survey, func() {
		began := time.Now()
		if !n.joined.Load() || n.currentHealth().Role == rolePrimary || began.Sub(n.upstream.view().read) < n.overdueSurvey() {
			return
		}
		if h, err := n.replica.History(ctx); err == nil && h.Current != nil {
			_, _ = n.readPrimary(ctx, h.Current, began) // the role reports trouble with the bucket
		}
	})
}

// amendStarting adds the loss of another host's primary to the health of a host that has no role yet.
func (n *node) amendStarting(h *Health) {
	v := n.upstream.view()
	if h.Role != roleStarting || v.owner.Node == n.dir.owner.Node || time.Since(v.read) > 3*n.overdueSurvey() {
		return
	}
	for _, a := range v.alarms {
		if a.Name == replica.AlarmNoPrimary {
			h.Alarms, h.primary = append(h.Alarms, a), v.owner.Host
		}
	}
}
