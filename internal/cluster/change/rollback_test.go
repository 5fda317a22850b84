package change

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// stoppedForRollback returns a state in which a has stopped, and b is its synchronous standby.
func stoppedForRollback(t *testing.T) (cluster.ClusterState, *RollbackTracker, RollbackFacts) {
	t.Helper()
	a, b := cluster.Member{Node: "a", Incarnation: 1}, cluster.Member{Node: "b", Incarnation: 2}
	history := []cluster.Branch{{Timeline: 1}}
	r := cluster.ClusterState{Version: 7, Epoch: 1, Named: 1, Primary: a, S: []cluster.Member{b}, K: 1, Timeline: 1, LastTimeline: 1, Chain: history,
		Nodes: []cluster.Node{{ID: "a"}, {ID: "b"}}}
	consent := RollbackConsent{To: cluster.Point{Timeline: 1, End: 50}, History: history, Highest: 4,
		Copies: []cluster.Member{{Node: "b", Incarnation: 12}, {Node: "a", Incarnation: 11}}}
	if err := BeginRollback(&r, a, consent); err != nil {
		t.Fatal(err)
	}
	r.Version++
	tracker := &RollbackTracker{Silence: 15 * time.Second, Overdue: time.Minute}
	tracker.Begin(r.Rollback)
	f := RollbackFacts{Self: "a", Now: time.Unix(1e9, 0), Members: []RollbackMember{
		{Node: "a", Version: 8, Copy: 11, Postgres: cluster.Postgres{Incarnation: 1, History: history, End: 90}},
		{Node: "b", Version: 8, Copy: 12},
	}}
	f.Members[0].Postgres.Running = true
	if steps := tracker.Advance(&r, f); !slices.Equal(steps, []Step{SaveCarried}) {
		t.Fatalf("the first steps are %v", steps)
	}
	tracker.CarriedSaved(r.Rollback.Since, []cluster.NodeID{"a", "b"}, "")
	tracker.Advance(&r, f)
	f.Members[0].Postgres.Running = false
	if steps := tracker.Advance(&r, f); !slices.Equal(steps, []Step{FinishArchive}) {
		t.Fatalf("the next steps are %v", steps)
	}
	return r, tracker, f
}

func TestRollbackAfterASlowArchive(t *testing.T) {
	for name, c := range map[string]struct {
		standby  RollbackMember
		archived cluster.LSN
		want     cluster.RollbackPhase
	}{
		"the standby keeps trying to stream": {RollbackMember{Node: "b", Version: 8, Copy: 12, Busy: true}, 90, cluster.RollbackStarting},
		"it misses one answer":               {RollbackMember{}, 90, cluster.RollbackStopping},
		"it is being recloned":               {RollbackMember{Node: "b", Version: 8, Copy: 12, Busy: true, Recloning: true}, 90, cluster.RollbackStopping},
		"it has another copy":                {RollbackMember{Node: "b", Version: 8, Copy: 13}, 90, cluster.RollbackAbandoned},
		"the archive lacks WAL":              {RollbackMember{Node: "b", Version: 8, Copy: 12}, 80, cluster.RollbackStopping},
	} {
		r, tracker, f := stoppedForRollback(t)
		f.Now = f.Now.Add(20 * time.Second)
		tracker.Advance(&r, f)
		tracker.TaskEnded(r.Rollback.Since, cluster.Point{Timeline: 1, End: c.archived}, "")
		f.Members[1] = c.standby
		tracker.Advance(&r, f)
		if r.Rollback.Phase != c.want {
			t.Errorf("%s: the phase is %s (%s), want %s", name, r.Rollback.Phase, r.Rollback.Reason, c.want)
		}
		if r.Rollback.Committed() && (r.Timeline != 5 || r.Primary.Incarnation != 11 || r.S[0].Incarnation != 12) {
			t.Errorf("%s: elected %v and %v on timeline %d", name, r.Primary, r.S, r.Timeline)
		}
	}
}
