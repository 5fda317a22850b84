package node

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// TestUnknownIsNotEmpty: a look that could not read the WAL never reaches the core,
// which would throw the directory away.
func TestUnknownIsNotEmpty(t *testing.T) {
	unread := cluster.Postgres{Exists: true, Running: true}
	read := cluster.Postgres{Exists: true, History: []cluster.Branch{{Timeline: 1}}}
	if e := knownOnly(cluster.PostgresSeen{Postgres: unread}); e != nil {
		t.Errorf("an unread directory reaches the core: %+v", e)
	}
	if e := knownOnly(cluster.Done{ID: 1, OK: true, Postgres: &unread}); e.(cluster.Done).Postgres != nil || !e.(cluster.Done).OK {
		t.Errorf("an answer with an unread directory: %+v", e)
	}
	for _, p := range []cluster.Postgres{read, {}, {Exists: true, NeedsClone: true}} {
		if e := knownOnly(cluster.PostgresSeen{Postgres: p}); e == nil {
			t.Errorf("the core is not told of %+v", p)
		}
	}
}

// TestSpare: a directory may go before there is another only while somebody alive beside
// the primary has what was confirmed, or a person gave it up.
func TestSpare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cluster.Member{Node: "b", Incarnation: 2}
		a := &rebuilds{&process.Process{Self: "c", Timing: cluster.Timing{Suspect: time.Second}}, observe.New("c", t.TempDir(), nil, nil), nil}
		state := cluster.ClusterState{Primary: cluster.Member{Node: "a", Incarnation: 1}, Nodes: []cluster.Node{{ID: "c"}, {ID: "b"}}}
		is := func(what string, want bool) {
			t.Helper()
			a.obs.RecordView(cluster.View{ClusterState: state})
			steps, _ := change.PlanRebuild(change.RebuildFacts{After: change.MeasureSpace, Disks: []change.DiskSpace{{Free: 1, Old: 2, Needed: 2}}, Copies: a.copies()})
			if slices.Contains(steps, change.DeleteData) != want {
				t.Errorf("%s: %v", what, !want)
			}
		}
		is("the primary is alone", false)
		state.S = []cluster.Member{b}
		is("b was never heard", false)
		a.obs.RecordEvent(cluster.Received{From: "b", Message: cluster.Heartbeat{Member: b}})
		is("b is there", true)
		time.Sleep(time.Minute)
		is("b is silent", false)
		state.Nodes[0].Reinit = true
		is("a person gave it up", true)
	})
}
