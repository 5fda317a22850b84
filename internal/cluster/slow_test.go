package cluster

import (
	"testing"
	"time"
)

// A starved agent may tick many times before it reads a heartbeat or finishes a sample of the load.
func TestSelfFenceOfAnAgentThatHearsNobody(t *testing.T) {
	const s, beat, starved = time.Second, time.Second / 10, 2 * time.Second / 5
	b, c := Member{Node: "b", Incarnation: 1}, Member{Node: "c", Incarnation: 1}
	connected := []Sender{{Member: b, Named: true}, {Member: c, Named: true}}
	for _, x := range []struct {
		name     string
		from, to time.Duration // when its ticks are late
		senders  []Sender
		stops    time.Duration // to the nearest second
	}{
		{"cut off", 0, 0, connected, 2 * s},
		{"cut off, with one late tick", 0, beat, connected, 2 * s},
		{"starved after it has missed the others", s, time.Hour, connected, 2 * s},
		{"starved, and replaced", 0, time.Hour, nil, 2 * s},
		{"starved for a while", 0, 4 * s, connected, 5 * s},
		{"starved for good", 0, time.Hour, connected, 12 * s}, // Stall, in the time that it runs
	} {
		m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b", "c"}, Timing: Timing{Heartbeat: beat, Suspect: s / 2, SelfFence: 2 * s, Stall: 3 * s}})}
		m.cluster = ClusterState{Primary: Member{Node: "a"}, S: []Member{b, c}, K: 1, Nodes: []Node{{ID: "a", Voter: 1}, {ID: "b", Voter: 2}, {ID: "c", Voter: 3}}}
		m.pg, m.lead.phase = Postgres{Running: true, Primary: true, Senders: x.senders}, leadOpen
		m.now, m.contact = time.Hour, time.Hour
		m.heartbeat("b", Heartbeat{Member: b})
		m.heartbeat("c", Heartbeat{Member: c})
		var passed time.Duration
		for !m.lost() && passed < time.Hour {
			if x.from <= passed && passed < x.to {
				passed += starved
			} else {
				passed += beat
			}
			m.advanceClock(Tick{Now: time.Hour + passed})
		}
		if passed.Round(s) != x.stops {
			t.Errorf("%s: Postgres is stopped after %v, want %v", x.name, passed, x.stops)
		}
	}
}
