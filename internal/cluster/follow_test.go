package cluster

import "testing"

// A slow disk can leave the first look at a cloned or linked directory without its WAL.
func TestUnreadDirectoryIsNotRebuilt(t *testing.T) {
	for _, unread := range []bool{true, false} {
		primary := Member{Node: "a", Incarnation: 1}
		m := &machine{State: State{cfg: Config{Self: "b"}, known: true, pgKnown: true, disk: Disk{Incarnation: 2},
			cluster: ClusterState{Epoch: 1, Named: 1, Primary: primary, Nodes: []Node{{ID: "a"}, {ID: "b"}}, Chain: []Branch{{Epoch: 1, Timeline: 1}}},
			peers:   []peer{{id: "a", heard: true, hb: Heartbeat{Member: primary}}},
			pg:      Postgres{Exists: true, Incarnation: 2, AtLeast: unread}}}
		m.cfg.Timing.Suspect = 1
		m.followStep()
		if (m.destroyR == rebuildClone) == unread {
			t.Errorf("unread %v: the rebuild is %d", unread, m.destroyR)
		}
	}
}

// The end of its own WAL tells whether it has diverged, and whether it has overwritten lost commits.
func TestFormerPrimaryFollowsOnlyOnceItsWALIsRead(t *testing.T) {
	for _, unread := range []bool{true, false} {
		chain := []Branch{{Epoch: 1, Timeline: 1}, {Epoch: 2, Timeline: 2, Fork: 100}}
		m := &machine{State: State{cfg: Config{Self: "b"}, known: true, pgKnown: true, disk: Disk{Incarnation: 2},
			cluster: ClusterState{Epoch: 2, Named: 2, Primary: Member{Node: "a", Incarnation: 1}, Nodes: []Node{{ID: "a"}, {ID: "b"}}, Chain: chain},
			pg:      Postgres{Exists: true, Headroom: true, Primary: true, Incarnation: 2, History: chain[:1], End: 80, Replayable: 80, AtLeast: unread}}}
		m.followStep()
		if (m.op.kind == opFollow) == unread {
			t.Errorf("unread %v: the operation is %d", unread, m.op.kind)
		}
	}
}
