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
			m.leader = leader == "a"
			if m.leader {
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

func readyPrimary() *machine {
	m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b", "c"}})}
	m.known, m.cluster = true, ClusterState{Primary: Member{"a", 1}, S: []Member{{"b", 2}, {"c", 3}}, K: 1, Nodes: []Node{{ID: "a", Voter: 1}, {ID: "b", Voter: 2}, {ID: "c", Voter: 3}}}
	for i, s := range m.cluster.S {
		p := m.peer(s.Node)
		p.heard, p.hb = true, Heartbeat{Member: s, Voter: uint64(i + 2), VoterIndex: 7, Healthy: true, Disk: true, Qualified: true}
	}
	return m
}

func TestFaultAtNextStartIsNotUrgent(t *testing.T) {
	for name, c := range map[string]struct {
		add    func(*machine)
		urgent bool
	}{
		"nothing else":           {func(*machine) {}, false},
		"the same on a standby":  {func(m *machine) { m.peer("b").hb.CannotStart, m.peer("b").hb.OnlyAtStart = "typo", true }, false},
		"an earlier release's":   {func(m *machine) { m.peer("b").hb.CannotStart = "unknown" }, true},
		"an expired certificate": {func(m *machine) { m.agent.CannotStart = "expired" }, true},
		"no transaction IDs":     {func(m *machine) { m.pg.NoXIDs = true }, true},
		"a standby's problem":    {func(m *machine) { m.peer("b").hb.Problem = "invalid" }, true},
	} {
		m := readyPrimary()
		m.pg.CannotStart = "typo"
		c.add(m)
		if m.FailoverObstacle() == "" || (m.UrgentObstacle() != "") != c.urgent {
			t.Errorf("%s: the obstacle is %q, and the urgent one %q", name, m.FailoverObstacle(), m.UrgentObstacle())
		}
	}
}

func TestSwappedDirectoryPreventsAFailover(t *testing.T) {
	for made, ready := range map[Incarnation]bool{2: true, 9: false} {
		b := &machine{State: New(Config{Self: "b"})}
		b.pg, b.disk.Incarnation = Postgres{Exists: true, Running: true, Incarnation: 2, Upstream: "a"}, made
		m := readyPrimary()
		m.peer("b").hb.Problem = b.ownHeartbeat().Problem
		if (m.UrgentObstacle() == "") != ready {
			t.Errorf("the agent made %d, and the obstacle is %q", made, m.UrgentObstacle())
		}
	}
}

func TestSilentMemberDoesNotCount(t *testing.T) {
	m := readyPrimary()
	if m.FailoverObstacle("c") == "" {
		t.Error("a failover is ready without c")
	}
	for _, silent := range [][]NodeID{nil, {"a"}} {
		if obstacle := m.FailoverObstacle(silent...); obstacle != "" {
			t.Errorf("with %v silent: %s", silent, obstacle)
		}
	}
}

// The election after the shutdown would wait for c, and the primary would be down until it gives up.
func TestNoSwitchoverBesideAStandbyThatWasJustLost(t *testing.T) {
	m := readyPrimary()
	m.sync.links = []link{{member: m.cluster.S[0], ok: true}}
	for _, answers := range []bool{true, false, true} {
		m.linkProbed(LinkProbed{To: "c", Agent: answers, Either: answers, Postgres: answers})
		if why := m.unfit("b"); (why == "") != answers {
			t.Errorf("c answers: %t; the objection to b is %q", answers, why)
		}
	}
}
