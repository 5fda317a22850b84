package api

import (
	"slices"
	"strings"
	"time"
)

// PlanKind is a kind of work that a person asked for. Its values appear in status and in notifications.
type PlanKind string

// The kinds.
const (
	PlanStop       PlanKind = "node-stop"
	PlanSwitchover PlanKind = "switchover"
	PlanRestart    PlanKind = "restart"
	PlanFence      PlanKind = "fence"
	PlanPause      PlanKind = "pause"
	PlanRebuild    PlanKind = "reinit"
	PlanUpgrade    PlanKind = "upgrade"
	PlanRollback   PlanKind = "rollback"
)

// Limit is how long the work may take before its effects count as faults.
func (k PlanKind) Limit() time.Duration {
	switch k {
	case PlanSwitchover:
		return time.Minute
	case PlanRestart:
		return 2 * time.Minute
	case PlanStop, PlanFence, PlanRollback:
		return 10 * time.Minute
	case PlanPause, PlanRebuild, PlanUpgrade:
	}
	return time.Hour
}

// Plan is work that is under way, or whose effects still last.
type Plan struct {
	Kind PlanKind      `json:"kind"`
	Node string        `json:"node,omitempty"` // empty if it concerns all members
	Age  time.Duration `json:"age_ns"`
	// Back means that a stopped node's agent was heard again, or that all standbys have followed an upgrade.
	Back bool `json:"back,omitempty"`
}

// Overdue reports whether the work has taken too long.
func (p Plan) Overdue() bool { return p.Age > p.Kind.Limit() }

func (p Plan) String() string {
	name := strings.ReplaceAll(string(p.Kind), "-", " ")
	if p.Node == "" {
		return name
	}
	return name + " of " + p.Node
}

// mergePlans combines what the members know. An agent knows only of what happened since its start.
func mergePlans(answers []*Local) (all []Plan) {
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, p := range l.Plans {
			i := slices.IndexFunc(all, func(other Plan) bool { return other.Kind == p.Kind && other.Node == p.Node })
			if i < 0 {
				all = append(all, p)
			} else {
				all[i].Age, all[i].Back = max(all[i].Age, p.Age), all[i].Back || p.Back
			}
		}
	}
	return all
}
