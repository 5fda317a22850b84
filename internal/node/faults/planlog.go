package faults

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// PlanLog is one agent's record of the work that people asked for. A plan lasts until its members
// do their jobs again. It does no I/O and reads no clock.
type PlanLog struct {
	entries []planEntry
	knows   bool                         // this agent has read the cluster state
	heard   map[cluster.NodeID]lastHeard // lacks those not yet heard, and those that have announced a shutdown in a stopped cluster
}

// lastHeard is what a member did when it was last heard.
type lastHeard int

const (
	heardWorking lastHeard = iota + 1
	heardIdle              // in a stopped cluster
)

type planEntry struct {
	api.Plan
	first, last time.Time // when it was seen to be asked for
	inherited   bool      // it was under way when this agent first read the cluster state
}

const (
	// planSettle lets the work show its effects before the cluster can count as whole again.
	planSettle = 2 * time.Second
	// firstBackupWithin is how long an upgrade explains that the new archive has no backup.
	firstBackupWithin = time.Hour
)

// Note records that the work is asked for now.
func (l *PlanLog) Note(kind api.PlanKind, node cluster.NodeID, now time.Time) {
	i := l.index(kind, node)
	if i < 0 {
		l.entries, i = append(l.entries, planEntry{}), len(l.entries)
	}
	e := &l.entries[i]
	if now.Sub(e.last) > planSettle { // asked for again
		*e = planEntry{Plan: api.Plan{Kind: kind, Node: string(node)}, first: now}
	}
	e.last = now
}

// Update takes this agent's view, and the latest heartbeats of the members that it hears, with its own.
func (l *PlanLog) Update(self cluster.NodeID, v cluster.View, heard map[cluster.NodeID]cluster.Heartbeat, now time.Time) {
	l.noteRequests(self, v, heard, now)
	firstState := v.Known && !l.knows
	l.knows = l.knows || v.Known
	kept := l.entries[:0]
	for _, e := range l.entries {
		e.inherited = e.inherited || firstState
		hb, answers := heard[cluster.NodeID(e.Node)]
		whole := now.Sub(e.last) > planSettle && isWhole(v, heard, e)
		switch e.Kind {
		case api.PlanStop:
			e.Back = e.Back || answers && !hb.Draining
		case api.PlanUpgrade:
			e.Back, whole = e.Back || whole, now.Sub(e.last) > firstBackupWithin
		default:
		}
		if !whole && now.Sub(e.last) < e.Kind.Limit()+eventAge {
			kept = append(kept, e)
		}
	}
	l.entries = kept
}

// Learn takes the age of work that began before this agent from the other members' plans, so that
// a rolling restart does not renew its limit.
func (l *PlanLog) Learn(plans []api.Plan, now time.Time) {
	for _, p := range plans {
		i := l.index(p.Kind, cluster.NodeID(p.Node))
		if began := now.Add(-p.Age); i >= 0 && l.entries[i].inherited && began.Before(l.entries[i].first) {
			l.entries[i].first = began
		}
	}
}

func (l *PlanLog) index(kind api.PlanKind, node cluster.NodeID) int {
	return slices.IndexFunc(l.entries, func(e planEntry) bool { return e.Kind == kind && e.Node == string(node) })
}

func (l *PlanLog) noteRequests(self cluster.NodeID, v cluster.View, heard map[cluster.NodeID]cluster.Heartbeat, now time.Time) {
	note := func(asked bool, kind api.PlanKind, node cluster.NodeID) {
		if asked {
			l.Note(kind, node, now)
		}
	}
	r := v.ClusterState
	note(v.HandingOver, api.PlanSwitchover, self)
	note(v.Restarting, api.PlanRestart, self)
	note(r.Paused, api.PlanPause, "")
	note(r.Upgrade.Active(), api.PlanUpgrade, "")
	note(r.Rollback.Active(), api.PlanRollback, "")
	// A stopped cluster's members may leave in any way, and reboot together, so that nobody remembers a stop.
	stopped := r.Stopped()
	if l.heard == nil {
		l.heard = map[cluster.NodeID]lastHeard{}
	}
	for _, n := range r.Nodes {
		hb, answers := heard[n.ID]
		switch last := l.heard[n.ID]; {
		case answers && !stopped:
			l.heard[n.ID] = heardWorking
		case hb.Draining:
			delete(l.heard, n.ID)
		case answers && hb.Version >= r.Version: // a crashed member's last heartbeat is older than the stop
			l.heard[n.ID] = heardIdle
		case last == heardIdle && !stopped: // it left unannounced, which only the stop excused
			l.entries = slices.DeleteFunc(l.entries, func(e planEntry) bool { return e.Kind == api.PlanStop && e.Node == string(n.ID) })
		}
		note(hb.Draining || stopped && !answers && l.heard[n.ID] != heardWorking, api.PlanStop, n.ID)
		stoppedForRollback := r.Rollback.Active() && n.ID == r.Primary.Node
		note(n.Fenced && !r.Upgrade.Active() && !stoppedForRollback, api.PlanFence, n.ID)
		note(n.Reinit, api.PlanRebuild, n.ID)
	}
}

// isWhole reports whether the primary and the members that a plan concerns do their jobs.
func isWhole(v cluster.View, heard map[cluster.NodeID]cluster.Heartbeat, e planEntry) bool {
	r := v.ClusterState
	if !v.Known || r.Electing() || r.InS(r.Primary) {
		return false
	}
	return !slices.ContainsFunc(r.Nodes, func(n cluster.Node) bool {
		hb, answers := heard[n.ID]
		switch {
		case n.ID == r.Primary.Node:
			return !hb.Leading || !hb.Listening
		case e.Node != string(n.ID) && e.Kind != api.PlanUpgrade && e.Kind != api.PlanRollback:
			return false
		case !answers || n.Witness:
			return !answers
		}
		mayBeSynchronous := !n.Reader && !r.SameZoneSpare(n.ID)
		return !hb.Healthy || hb.NotStreaming || mayBeSynchronous && !r.InS(hb.Member)
	})
}

// Plans returns the plans that last.
func (l *PlanLog) Plans(now time.Time) (all []api.Plan) {
	for _, e := range l.entries {
		e.Age = now.Sub(e.first)
		all = append(all, e.Plan)
	}
	return all
}
