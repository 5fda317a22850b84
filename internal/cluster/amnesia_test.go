package cluster

import (
	"testing"
	"time"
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
		m.alarm(AlarmAmnesiac, true, "b")
		if m.endAmnesia(); (m.alarms == 0) != c.ends {
			t.Errorf("%s: alarms are %b", c.name, m.alarms)
		}
	}
}
