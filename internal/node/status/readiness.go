package status

import (
	"cmp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// notReadyAlarmAfter keeps a switchover or an agent restart from raising the alarm.
const notReadyAlarmAfter = 5 * time.Second

// blockedAfter is when a primary whose commits wait no longer counts as accepting writes. A load
// balancer then ends its sessions, so the default timing.degrade passes first.
const blockedAfter = 15 * time.Second

const notReadyPrefix = "automatic failover is not ready: "

// readiness holds the core's latest verdict on whether a failover would work.
type readiness struct {
	obstacle atomic.Pointer[string]
	basis    atomic.Pointer[cluster.State] // of the obstacle
	unready  string                        // this member's cluster.Heartbeat.Unready; used only by the event loop
	mixed    string                        // why the agents' versions do not fit; used only by the event loop
	blocked  atomic.Bool                   // commits have been blocked for blockedAfter
	since    time.Time                     // of the current obstacle; used only by the event loop
}

// UpdateReadiness runs at every tick of the event loop.
func (r *Reporter) UpdateReadiness(s cluster.State, heard map[cluster.NodeID]cluster.Heartbeat) {
	r.readiness.mixed = ""
	if err := r.store.CheckPeers(); err != nil {
		r.readiness.mixed = strings.TrimPrefix(err.Error(), process.ErrRefused.Error()+": ")
	}
	r.readiness.update(r.proc.Self, s, heard, r.proc.Alarms)
}

// Unready returns this member's cluster.Heartbeat.Unready. Only the event loop may call it.
func (r *Reporter) Unready() string { return r.readiness.unready }

// CommitsBlocked reports whether commits have long waited for standbys.
func (r *Reporter) CommitsBlocked() bool { return r.readiness.blocked.Load() }

// update runs at every tick of the event loop.
func (r *readiness) update(self cluster.NodeID, s cluster.State, heard map[cluster.NodeID]cluster.Heartbeat, board *alarm.Board) {
	obstacle, v := cmp.Or(r.mixed, s.UrgentObstacle()), s.View() // the others raise warnings of their own
	r.unready = board.Active().Unready()
	verdict := obstacle
	for _, m := range v.ClusterState.S { // these have alarms of their own
		text := heard[m.Node].Unready
		if m.Node == self {
			text = r.unready
		}
		if verdict == "" && text != "" {
			verdict = string(m.Node) + ": " + text
		}
	}
	r.basis.Store(&s)
	r.obstacle.Store(&verdict)
	r.blocked.Store(s.StalledFor() >= blockedAfter)
	text := ""
	switch {
	case obstacle == "" || !hasStandbys(v.ClusterState):
		r.since = time.Time{}
	case r.since.IsZero():
		r.since = time.Now()
	case time.Since(r.since) >= notReadyAlarmAfter && (v.Primary || v.Leads):
		text = notReadyPrefix + obstacle
	}
	board.Set(alarm.FailoverNotReady, text)
	board.Set(alarm.LinkBlocked, s.LinkFaults())
}

// contradicted returns the members whose answers do not confirm their last heartbeats. A heartbeat
// stays valid for seconds after its host has failed, or has lost its disk.
func (r *readiness) contradicted(roster cluster.Membership, answers []*api.Local) (nodes []cluster.NodeID) {
	basis := r.basis.Load()
	if basis == nil {
		return nil
	}
	synchronous := basis.View().ClusterState.S
	for i, l := range answers {
		id := roster.Hosts[i].Name
		lostItsData := func(s cluster.Member) bool { return s.Node == id && s.Incarnation != l.Postgres.Incarnation }
		if l == nil || !l.Known || slices.ContainsFunc(synchronous, lostItsData) {
			nodes = append(nodes, id)
		}
	}
	return nodes
}

// verdict says why a failover is not ready, or returns "". It does not count on the silent members.
// urgent leaves out the faults that matter only at a member's next start.
func (r *readiness) verdict(silent ...cluster.NodeID) (reason, urgent string) {
	p, basis := r.obstacle.Load(), r.basis.Load()
	if p == nil {
		const starting = "the agent is starting"
		return starting, starting
	}
	return cmp.Or(*p, basis.FailoverObstacle(silent...)), cmp.Or(*p, basis.UrgentObstacle(silent...))
}

// hasStandbys reports whether the cluster is meant to fail over at all.
func hasStandbys(r cluster.ClusterState) bool {
	for _, n := range r.Nodes {
		if !n.Witness && !n.Reader && n.ID != r.Primary.Node {
			return true
		}
	}
	return false
}
