package cluster

import "testing"

// Raft sends its log to a blank host under the old voter's ID, so a log does not show that the new voter counts.
func TestReplacedVoterCountsOnceRaftHasIt(t *testing.T) {
	const a, b, c, formerC = 1, 2, 3, 9
	for _, leader := range []NodeID{"a", "b"} {
		for _, x := range []struct {
			inRaft []uint64
			ready  bool
		}{{[]uint64{a, b, formerC}, false}, {[]uint64{a, b}, false}, {[]uint64{a, b, c}, true}, {nil, true}} {
			m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b", "c"}})}
			m.cluster = ClusterState{Primary: Member{Node: "a"}, Nodes: []Node{{ID: "a", Voter: a}, {ID: "b", Voter: b}, {ID: "c", Voter: c}}}
			for _, n := range m.cluster.Nodes[1:] {
				p := m.peer(n.ID)
				p.heard, p.hb = true, Heartbeat{Voter: n.Voter, VoterIndex: 7}
			}
			if m.leader = leader == "a"; m.leader {
				m.voters(x.inRaft)
			} else {
				m.peer(leader).hb.RaftVoters = x.inRaft
			}
			if obstacle := m.raftObstacle(); (obstacle == "") != x.ready {
				t.Errorf("%s leads the voters %v, and the obstacle is %q", leader, x.inRaft, obstacle)
			}
		}
	}
}
