package change

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func names(letters string) (ids []cluster.NodeID) {
	for _, c := range letters {
		ids = append(ids, cluster.NodeID(c))
	}
	return ids
}

func present(letters string) (members []cluster.Member) {
	for _, id := range names(letters) {
		members = append(members, cluster.Member{Node: id, Incarnation: 1})
	}
	return members
}

func host(name cluster.NodeID, id string) cluster.Host {
	return cluster.Host{Identity: cluster.Identity{Name: name, ID: id}, Address: string(name) + ":7400"}
}

// state returns a cluster with one member per letter. a is the primary and w a witness.
func state(members, synchronous string, mode cluster.Mode, k int) cluster.ClusterState {
	r := cluster.ClusterState{Epoch: 1, Named: 1, Primary: cluster.Member{Node: "a", Incarnation: 1}, Mode: mode, K: k, WantK: k}
	r.Membership.Version = 1
	for i, id := range names(members) {
		r.Nodes = append(r.Nodes, cluster.Node{ID: id, Voter: uint64(i + 1), Witness: id == "w"})
		r.Membership.Hosts = append(r.Membership.Hosts, host(id, ""))
	}
	for _, id := range names(synchronous) {
		r.S = append(r.S, cluster.Member{Node: id, Incarnation: 1})
	}
	return r
}

// expect checks that err mentions refusal, or is nil if that is empty.
func expect(t *testing.T, what string, err error, refusal string) {
	t.Helper()
	if (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
		t.Errorf("%s: got %v, want %q", what, err, refusal)
	}
}

func TestCheckLeave(t *testing.T) {
	const preferred, required = cluster.Preferred, cluster.Required
	for what, c := range map[string]struct {
		r                         cluster.ClusterState
		leave, reachable, refusal string
	}{
		"standby":             {state("abc", "bc", required, 1), "c", "abc", ""},
		"primary":             {state("abc", "bc", required, 1), "a", "abc", ""},
		"dead standby":        {state("abc", "b", preferred, 2), "c", "ab", ""},
		"one of two dead":     {state("abcde", "bc", required, 2), "e", "abc", ""},
		"live beside a dead":  {state("abc", "b", preferred, 1), "b", "ab", "no Raft majority"},
		"last data member":    {state("aw", "", preferred, 1), "a", "aw", "last member"},
		"degraded primary":    {state("abc", "", preferred, 1), "a", "abc", "take over"},
		"unreachable primary": {state("abc", "bc", preferred, 1), "a", "bc", "unreachable"},
		"needed for k":        {state("abc", "bc", preferred, 2), "a", "abc", "--k 1"},
		"needed for required": {state("abw", "b", required, 1), "b", "abw", "--mode preferred"},
	} {
		expect(t, what, CheckLeave(c.r, cluster.NodeID(c.leave), present(c.reachable)), c.refusal)
	}
	r := state("abc", "bc", required, 1)
	MarkLeaving(&r, "b")
	expect(t, "repeated", CheckLeave(r, "b", present("abc")), "")
	expect(t, "second at once", CheckLeave(r, "c", present("abc")), "--mode preferred")
}

func TestJoinAndRevoke(t *testing.T) {
	r := state("abc", "b", cluster.Preferred, 1)
	expect(t, "name in use", Join(&r, host("c", "new")), "already has a member")
	clash := host("d", "x")
	clash.Address = "a:7400"
	expect(t, "address in use", Join(&r, clash), "same address")

	r.Nodes = r.Nodes[:2]
	Revoke(&r, []uint64{1, 2, 3})
	if !r.Membership.Admits(host("c", "").Identity) {
		t.Error("c was revoked while Raft still counts its vote")
	}
	Revoke(&r, []uint64{1, 2})
	expect(t, "removed", Join(&r, host("c", "")), "was removed")
	expect(t, "name reused", Join(&r, host("c", "new")), "")
	expect(t, "repeated", Join(&r, host("c", "new")), "")
	if m := r.Membership; m.Admits(host("c", "").Identity) || !m.Admits(host("c", "new").Identity) || m.Version != 3 || len(r.Nodes) != 3 {
		t.Errorf("state %+v", r)
	}
}

func TestSetReplication(t *testing.T) {
	r := state("abcw", "b", cluster.Preferred, 1)
	expect(t, "witness counted", SetReplication(&r, cluster.Preferred, 3), "has 2")
	expect(t, "blocking", SetReplication(&r, cluster.Required, 2), "would block")
	expect(t, "preferred", SetReplication(&r, cluster.Preferred, 2), "")
	if r.WantK != 2 || r.K != 1 {
		t.Errorf("WantK %d, K %d: only the primary may change K", r.WantK, r.K)
	}
	r = state("a", "", cluster.Required, 3)
	expect(t, "lowering", SetReplication(&r, cluster.Required, 2), "")
}

func TestStopAndStartKeepAFence(t *testing.T) {
	r := state("abcw", "b", cluster.Preferred, 1)
	r.Nodes[2].Fenced = true
	before := slices.Clone(r.Nodes)
	for i, step := range []struct {
		do     func(*cluster.ClusterState)
		fenced cluster.NodeID
	}{
		{StopPrimary, "ac"}, {StopStandbys, "abc"}, {StopPrimary, "abc"}, {StopStandbys, "abc"},
		{StartStandbys, "ac"}, {StartPrimary, "c"}, {StartStandbys, "c"}, {StartPrimary, "c"},
	} {
		step.do(&r)
		var fenced cluster.NodeID
		for _, n := range r.Nodes {
			if n.Fenced {
				fenced += n.ID
			}
		}
		if fenced != step.fenced {
			t.Errorf("step %d: fenced %s, want %s", i, fenced, step.fenced)
		}
	}
	if !reflect.DeepEqual(r.Nodes, before) {
		t.Errorf("nodes %+v, want %+v", r.Nodes, before)
	}
}

func TestRecoveredFollowsTheSurvivorsHistory(t *testing.T) {
	last := state("abc", "bc", cluster.Required, 1)
	last.Chain, last.LastTimeline = []cluster.Branch{{Epoch: 1, Timeline: 1}, {Epoch: 2, Timeline: 2, Fork: 50}}, 2
	for what, history := range map[string][]cluster.Branch{
		"diverged": {{Timeline: 1}},
		"current":  {{Timeline: 1}, {Timeline: 2, Fork: 50}},
		"ahead":    {{Timeline: 1}, {Timeline: 2, Fork: 50}, {Timeline: 30, Fork: 70}},
	} {
		r := Recovered(last, Survivor{Host: host("b", ""), Promise: 5000, Postgres: cluster.Postgres{History: history, End: 90}}, time.Now())
		pos, common, diverged := cluster.Locate(r.Chain, history, 90)
		if diverged || common != len(r.Chain)-1 || pos.LSN != 90 || r.Timeline <= max(2, history[len(history)-1].Timeline) || r.Epoch <= 5000 {
			t.Errorf("%s: the survivor cannot be promoted in %+v", what, r)
		}
		if r.Mode != cluster.Required || len(r.Membership.Removed) != 2 || !r.Membership.After(cluster.Membership{Version: 99}) {
			t.Errorf("%s: %+v", what, r)
		}
	}
}
