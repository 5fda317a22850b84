// Package observe keeps what the event loop has seen, so that other goroutines can read it.
// The methods named Record are for the event loop and the Postgres manager.
package observe

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/faults"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Snapshot is the agent's latest knowledge of the cluster and of its own Postgres.
type Snapshot struct {
	cluster.View
	Postgres  cluster.Postgres
	SteppedAt time.Time    // the core's last step
	Startup   string       // what the agent is doing before it can read the cluster state
	Failed    *api.Failure // the last rewind or clone, if it failed
}

// AcceptsWrites reports whether this node is the primary, and its Postgres admits clients.
func (v Snapshot) AcceptsWrites() bool {
	return v.Open && v.Postgres.Running && v.Postgres.Primary && v.Postgres.AcceptsClients
}

// Observations lets the other parts read what the event loop has seen.
type Observations struct {
	self  cluster.NodeID
	dir   string
	log   *slog.Logger
	board *alarm.Board

	saving sync.Mutex // held while the journal is written

	mu         sync.Mutex
	latest     Snapshot
	heartbeats map[cluster.NodeID]Heartbeat
	alarms     alarm.Active             // raised by the core
	cleared    map[alarm.Kind]time.Time // alarms that are over but still shown
	streamed   map[cluster.NodeID]bool  // seen at either end of a WAL stream
	ownWAL     *cluster.Postgres        // see OwnWAL
	journal    journal
	planLog    faults.PlanLog
	failedID   uint64 // the effect of latest.Failed
	failedOnce bool
}

// Heartbeat is a heartbeat and the time of its arrival.
type Heartbeat struct {
	cluster.Heartbeat
	At time.Time
}

// New loads the failover history from stateDir.
func New(self cluster.NodeID, stateDir string, board *alarm.Board, log *slog.Logger) *Observations {
	o := &Observations{self: self, dir: stateDir, log: log, board: board, journal: journal{self: self},
		heartbeats: map[cluster.NodeID]Heartbeat{}, alarms: alarm.Active{}, cleared: map[alarm.Kind]time.Time{}, streamed: map[cluster.NodeID]bool{}}
	if err := o.journal.load(o.dir); err != nil {
		o.log.Warn("cannot read failover history", "error", err)
	}
	return o
}

// Latest returns the state after the last step of the core.
func (o *Observations) Latest() Snapshot {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.latest
}

// LastHeartbeat returns a peer's last heartbeat, or the zero value.
func (o *Observations) LastHeartbeat(id cluster.NodeID) Heartbeat {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.heartbeats[id]
}

// BothStreamed reports whether this node and peer have each been at an end of a WAL stream.
func (o *Observations) BothStreamed(peer cluster.NodeID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.streamed[o.self] && o.streamed[peer]
}

// SetStartup sets what status shows until the core runs. "" clears it.
func (o *Observations) SetStartup(what string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.latest.Startup = what
}

// RecordEvent runs before the core sees e.
func (o *Observations) RecordEvent(e cluster.Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch x := e.(type) {
	case cluster.PostgresSeen:
		o.latest.Postgres = x.Postgres
		if x.Postgres.Upstream != "" || x.Postgres.AcceptsClients { // it recovered without a rebuild
			o.latest.Failed, o.failedOnce = nil, false
			o.streamed[o.self], o.streamed[x.Postgres.Upstream] = true, true
		}
	case cluster.Done:
		if x.Postgres != nil {
			o.latest.Postgres = *x.Postgres
		}
		alreadyLogged := o.latest.Failed != nil && o.failedID == x.ID
		if !x.OK && x.Why != "" && !alreadyLogged {
			o.log.Info("operation failed", "error", x.Why)
		}
	case cluster.Received:
		if hb, ok := x.Message.(cluster.Heartbeat); ok {
			o.recordHeartbeat(x.From, hb)
		}
	}
}

// recordHeartbeat requires o.mu.
func (o *Observations) recordHeartbeat(from cluster.NodeID, hb cluster.Heartbeat) {
	o.heartbeats[from] = Heartbeat{hb, time.Now()}
	if !hb.NotStreaming && !hb.Leading && hb.Received != 0 {
		o.streamed[from] = true
	}
	if from != o.latest.ClusterState.Primary.Node {
		return
	}
	if hb.Healthy {
		o.journal.lastHeartbeat = time.Now()
	}
	if hb.Leading && hb.Draining || hb.HandingOver {
		o.journal.handoverAt = time.Now()
	}
}

// RecordView stores the core's view after a step and returns the previous one.
func (o *Observations) RecordView(v cluster.View) (before cluster.View) {
	o.mu.Lock()
	defer o.mu.Unlock()
	before, o.latest.View, o.latest.SteppedAt = o.latest.View, v, time.Now()
	o.journal.recordView(before, v, o.latest.SteppedAt)
	return before
}

// UpdatePlans derives the planned work, such as a switchover, from the latest view and heartbeats.
func (o *Observations) UpdatePlans(heard map[cluster.NodeID]cluster.Heartbeat) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.planLog.Update(o.self, o.latest.View, heard, time.Now())
}

// NotePlan records work on this member that the core does not know of.
func (o *Observations) NotePlan(kind api.PlanKind) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.planLog.Note(kind, o.self, time.Now())
}

// LearnPlans takes the plans of all members.
func (o *Observations) LearnPlans(all []api.Plan) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.planLog.Learn(all, time.Now())
}

// Plans returns the current and recent planned work.
func (o *Observations) Plans() []api.Plan {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.planLog.Plans(time.Now())
}

// RecordEffect runs before the event loop starts e.
func (o *Observations) RecordEffect(e cluster.Effect) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.journal.recordEffect(e, time.Now())
	switch e.(type) {
	case cluster.Follow, cluster.Rewind, cluster.Reclone, cluster.Promote:
		if pg := o.latest.Postgres; o.ownWAL == nil {
			o.ownWAL = &pg
		}
	}
}

// OwnWAL returns the data directory as it was before this agent first took WAL from another member
// or began a timeline. It returns the zero value until then.
func (o *Observations) OwnWAL() cluster.Postgres {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.ownWAL == nil {
		return cluster.Postgres{}
	}
	return *o.ownWAL
}

// quickFailure is how soon a first rebuild may fail without being reported: its source may be starting.
const quickFailure = 5 * time.Second

// RecordRebuild takes the result of the rewind or clone with the effect ID id.
func (o *Observations) RecordRebuild(id uint64, took time.Duration, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil {
		o.latest.Failed = nil
	} else if o.failedOnce || took >= quickFailure {
		o.latest.Failed, o.failedID = &api.Failure{At: time.Now(), Why: strings.Join(strings.Fields(err.Error()), " ")}, id
		o.log.Warn("rewind or clone failed; retrying", "why", err)
	}
	o.failedOnce = err != nil
}

// Failovers returns the recent failovers, and how many this process has seen.
func (o *Observations) Failovers() ([]api.Failover, int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.journal.failovers), o.journal.count
}

// RecordAlarm raises or clears an alarm of the core.
func (o *Observations) RecordAlarm(x cluster.Alarm) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch kind := x.Kind; {
	case x.On:
		o.alarms[kind] = x.Text
		delete(o.cleared, kind)
		o.log.Warn("alarm", "kind", kind, "text", x.Text)
	case x.Kind == alarm.Amnesiac && !x.Resolved: // the core clears it after the election, but an operator must see it
		o.cleared[kind] = time.Now()
	default:
		delete(o.alarms, kind)
	}
}

// clearedAlarmShown is how long status shows an alarm of a finished election.
const clearedAlarmShown = time.Hour

// ActiveAlarms returns the alarms of the core and of the board.
func (o *Observations) ActiveAlarms() alarm.Active {
	out := o.board.Active()
	o.mu.Lock()
	defer o.mu.Unlock()
	for kind, text := range o.alarms {
		if at, cleared := o.cleared[kind]; !cleared || time.Since(at) <= clearedAlarmShown {
			out[kind] = text
		}
	}
	return out
}

// WaitFor polls until done reports true, the time is up or ctx ends.
func WaitFor(ctx context.Context, within time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	_ = wait.Until(ctx, 20*time.Millisecond, done)
}
