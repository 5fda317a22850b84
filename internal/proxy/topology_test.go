package proxy

import (
	"bytes"
	"errors"
	"testing"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

func membersOf(version uint64, names ...cluster.NodeID) cluster.Membership {
	m := cluster.Membership{Version: version}
	for _, name := range names {
		m.Hosts = append(m.Hosts, cluster.Host{Identity: cluster.Identity{Name: name}, Reader: name == "reader"})
	}
	return m
}

// In whatever order the agents' views arrive, the term never falls, and only the primary of the
// highest term can open it.
func TestTopologyFollowsTheHighestTerm(t *testing.T) {
	names := []cluster.NodeID{"a", "b", "c"}
	primaryOf := func(term protocol.Term) string { return string(names[(term.Generation+term.Epoch)%3]) }
	rapid.Check(t, func(t *rapid.T) {
		var top topology
		var highest protocol.Term
		open := false
		for range 30 {
			from := rapid.SampledFrom(names).Draw(t, "from")
			u := protocol.Update{Members: membersOf(0, names...), Open: rapid.Bool().Draw(t, "open"),
				Term: protocol.Term{Generation: rapid.Uint64Max(1).Draw(t, "generation"), Epoch: rapid.Uint64Range(1, 5).Draw(t, "epoch")}}
			if u.Open || rapid.Bool().Draw(t, "named") {
				u.Primary = primaryOf(u.Term)
			}
			if u.Term.After(highest) {
				highest, open = u.Term, false
			}
			if u.Term == highest && string(from) == primaryOf(highest) {
				open = u.Open
			}
			top, _ = top.apply(cluster.Identity{Name: from}, u)
			if top.term != highest || top.writable() != open || open && top.primary != primaryOf(highest) {
				t.Fatalf("%+v, want term %v and open %v", top, highest, open)
			}
		}
	})
}

func TestTopologyAdmits(t *testing.T) {
	top := topology{members: membersOf(2, "a", "b")}
	top.members.Removed = []cluster.Identity{{Name: "gone"}}
	for _, c := range []struct {
		from    cluster.NodeID
		offered cluster.Membership
		want    error
	}{
		{"a", membersOf(1, "a", "gone"), nil},
		{"new", membersOf(3, "a", "b", "new"), nil},
		{"new", membersOf(1, "new"), errNotMember},
		{"new", membersOf(3, "a", "b"), errNotMember},
		{"gone", membersOf(9, "gone"), errNotMember},
	} {
		next, err := top.apply(cluster.Identity{Name: c.from}, protocol.Update{Term: protocol.Term{Epoch: 1}, Members: c.offered})
		if !errors.Is(err, c.want) || top.members.After(next.members) {
			t.Errorf("%s with version %d: %v, version %d", c.from, c.offered.Version, err, next.members.Version)
		}
	}
}

func TestStandbyChoice(t *testing.T) {
	top := topology{members: membersOf(1, "late", "down", "unknown", "b", "reader"), streaming: []string{"late", "unknown", "b", "reader"},
		lag: map[string]int64{"late": 101, "down": 0, "b": 100, "reader": 50}}
	for _, c := range []struct {
		current, avoid string
		maxLag         int64
		want           string
	}{{"", "", 100, "reader"}, {"b", "", 100, "b"}, {"late", "reader", 100, "b"}, {"b", "", 10, ""}} {
		if got := top.standby(c.current, "seed", c.maxLag, func(node string) bool { return node == c.avoid }); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func FuzzReadPacket(f *testing.F) {
	f.Add(sslRequest())
	f.Add([]byte("\x00\x00\x00\x10\x00\x03\x00\x02user\x00a\x00\x00Q"))
	f.Add([]byte("\x00\x00\x00\x10\x04\xd2\x16\x2e12345678"))
	f.Add([]byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc"))
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		p, err := readPacket(r)
		if len(p.bytes) > maxStartupPacket || err == nil && !bytes.Equal(p.bytes, in[:len(in)-r.Len()]) {
			t.Errorf("consumed %q, kept %q", in[:len(in)-r.Len()], p.bytes)
		}
	})
}

func TestUnknownLagIsStale(t *testing.T) {
	top := topology{primary: "a", open: true, lag: map[string]int64{"near": 5, "far": 11, "stopped": 5, "idle": 0}, streaming: []string{"near", "far"}}
	for node, want := range map[string]bool{"a": false, "near": false, "idle": false, "far": true, "stopped": true, "unheard": true} {
		if top.stale(node, 10) != want {
			t.Errorf("%s: want %v", node, want)
		}
	}
	top.open = false
	if top.stale("unheard", 10) {
		t.Error("a standby is stale although nobody accepts writes")
	}
}

func TestReadPortLeavesAStandbyThatReplaysNothing(t *testing.T) {
	top := topology{members: membersOf(1, "a", "b", "c"), primary: "a", open: true, streaming: []string{"b", "c"}}
	never := func(string) bool { return false }
	for i := range int64(4 * stallChecks) {
		top.lag = map[string]int64{"b": 100 + i/2, "c": 500 + i} // c is further behind, but replays
		top.replayed = map[string]uint64{"b": 7, "c": uint64(7 + i)}
		top = top.checked()
		want := "b"
		if i >= stallChecks {
			want = "c"
		}
		if got := top.standby("b", "", 1000, never); got != want || top.stale("b", 1000) != (want == "c") || top.stale("c", 1000) {
			t.Fatalf("check %d: chose %q, %+v", i, got, top.stalls)
		}
	}
	top.lag["b"] = 0
	if top.checked().stalls["b"].checks != 0 {
		t.Error("a standby that has caught up is still avoided")
	}
}
