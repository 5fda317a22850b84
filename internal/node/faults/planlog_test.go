package faults

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Another member may still remember an earlier pause, which must not make a new one overdue.
func TestOnlyWorkFromBeforeTheStartTakesAnotherMembersAge(t *testing.T) {
	for name, c := range map[string]struct {
		paused []bool // in each state that the agent reads, 10 s apart
		want   time.Duration
	}{
		"paused before the start": {[]bool{true}, time.Hour},
		"paused afterwards":       {[]bool{false, true}, 0},
		"resumed and paused":      {[]bool{true, false, true}, 0},
	} {
		var l PlanLog
		now := time.Now()
		l.Update("a", cluster.View{}, nil, now)
		for _, paused := range c.paused {
			now = now.Add(10 * time.Second)
			l.Update("a", cluster.View{Known: true, ClusterState: cluster.ClusterState{Paused: paused}}, nil, now)
		}
		l.Learn([]api.Plan{{Kind: api.PlanPause, Age: time.Hour}, {Kind: api.PlanFence, Node: "b", Age: time.Hour}}, now)
		if got := l.Plans(now); len(got) != 1 || got[0].Age != c.want {
			t.Errorf("%s: %#v", name, got)
		}
	}
}
