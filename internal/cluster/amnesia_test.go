package cluster

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

func TestAmnesiacAlarmEnds(t *testing.T) {
	b := Member{Node: "b", Incarnation: 1}
	for _, c := range []struct {
		name        string
		incarnation Incarnation
		nodes       []Node
		s           []Member
		after       time.Duration
		ends        bool
	}{
		{"just caught up", 1, []Node{{ID: "b"}}, []Member{b}, time.Minute, false},
		{"synchronous for long", 1, []Node{{ID: "b"}}, []Member{b}, amnesiaShown, true},
		{"still behind", 1, []Node{{ID: "b"}}, nil, amnesiaShown, false},
		{"rebuilt", 2, []Node{{ID: "b"}}, nil, time.Minute, true},
		{"removed", 1, nil, nil, time.Minute, true},
	} {
		m := &machine{State: State{amnesiacs: []Member{b}, now: c.after, cluster: ClusterState{Nodes: c.nodes, S: c.s},
			peers: []peer{{id: "b", heard: true, heardAt: c.after, hb: Heartbeat{Member: Member{Node: "b", Incarnation: c.incarnation}}}}}}
		m.alarm(alarm.Amnesiac, true, "b")
		m.endAmnesia()
		if (len(m.alarms) == 0) != c.ends {
			t.Errorf("%s: alarms are %v", c.name, m.alarms)
		}
	}
}

// The leader of an election hands the Raft leadership to the new primary, long before a rebuild.
func TestFormerLeaderEndsAmnesiacAlarm(t *testing.T) {
	b := Member{Node: "b", Incarnation: 1}
	state := ClusterState{Epoch: 2, Named: 2, Nodes: []Node{{ID: "b"}}, S: []Member{b}}
	m := &machine{State: State{known: true, cluster: state, amnesiacs: []Member{b}, amnesiaAt: 2 * amnesiaShown, now: 2*amnesiaShown + time.Minute}}
	m.peers = []peer{{id: "b", heard: true, heardAt: m.now, hb: Heartbeat{Member: b}}}
	m.electStep()
	if len(m.out) != 0 {
		t.Errorf("a minute after the election, the effects are %v", m.out)
	}
	m.peers[0].hb.Member.Incarnation++
	m.electStep()
	if len(m.out) != 1 || m.out[0] != (Alarm{Kind: alarm.Amnesiac, Resolved: true}) {
		t.Errorf("after the rebuild, the effects are %v", m.out)
	}
}
