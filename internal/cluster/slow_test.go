package cluster

import (
	"slices"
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
		m.known, m.now, m.contact = true, time.Hour, time.Hour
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

// A new agent may get its first answer from Postgres long before that from Raft, or long after it.
func TestSelfFenceOfAnAgentThatAdoptsAPrimary(t *testing.T) {
	const s, beat, starved = time.Second, time.Second / 10, 2 * time.Second / 5
	b := []Sender{{Member: Member{Node: "b", Incarnation: 1}, Named: true}}
	for _, x := range []struct {
		name  string
		tick  time.Duration
		peers int
		pings NodeID // who answers them
		pg    Postgres
		stops time.Duration // to the nearest second
	}{
		{"cut off", beat, 2, "", Postgres{Senders: b}, 2 * s},
		{"all agents restart", beat, 2, "b", Postgres{Senders: b}, 9 * s},
		{"replaced", beat, 2, "b", Postgres{}, 2 * s},
		{"cut off, and Postgres is silent", beat, 2, "", Postgres{SendersUnknown: true}, 2 * s},
		{"starved, and replaced", starved, 2, "", Postgres{Senders: []Sender{{}}}, 2 * s},
		{"starved, with a minority", starved, 3, "", Postgres{Senders: b}, 2 * s},
		{"starved, with a majority", starved, 2, "", Postgres{Senders: b}, 30 * s},
		{"starved, and Postgres is silent", starved, 2, "", Postgres{SendersUnknown: true}, 30 * s},
	} {
		for _, known := range []bool{false, true} {
			m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b", "c", "d"}[:x.peers], Timing: Timing{Heartbeat: beat, Suspect: s / 2, SelfFence: 2 * s, Stall: 3 * s}})}
			m.known = known
			if known {
				m.cluster = ClusterState{S: []Member{b[0].Member, {Node: "c"}}, K: x.peers - 1}
			}
			m.pg, m.contact = x.pg, 1
			m.pg.Running, m.pg.Primary = true, true
			var passed time.Duration
			for !m.lost() && passed < time.Hour {
				passed += x.tick
				m.advanceClock(Tick{Now: passed})
				m.pinged(Pinged{To: x.pings})
			}
			if passed.Round(s) != x.stops {
				t.Errorf("%s, state read %v: Postgres is stopped after %v, want %v", x.name, known, passed, x.stops)
			}
		}
	}
}

// No WAL moves in a storm of reads, so only the heartbeats and the postmaster tell a starved primary from a frozen one.
func TestSilenceOfAPrimaryWithoutWrites(t *testing.T) {
	const s, beat = time.Second, time.Second / 10
	for _, x := range []struct {
		name     string
		gap, ago time.Duration // an earlier silence, and the prompt heartbeats since
		powered  bool
		answers  bool // its postmaster
		dead     time.Duration
	}{
		{"frozen", 0, 0, true, false, 3 * s},
		{"starved without warning", 0, 0, true, true, 9 * s},
		{"late before", s, s, true, false, 9 * s},
		{"late long before", s, 4 * s, true, false, 3 * s},
		{"late, and then without power", s, 0, false, false, s/2 + beat},
	} {
		m := &machine{State: New(Config{Self: "b", Peers: []NodeID{"a"}, Timing: Timing{Heartbeat: beat, Suspect: s / 2, Stall: 3 * s}})}
		m.now, m.cluster.Primary.Node = time.Hour, "a"
		var hb Heartbeat
		m.heartbeat("a", hb)
		m.now += x.gap
		m.pinged(Pinged{To: "a"})
		last := m.now + x.ago
		for m.heartbeat("a", hb); m.now < last; m.heartbeat("a", hb) {
			m.now += beat
		}
		asked := 0
		for m.out = nil; m.alive("a"); m.out = nil {
			m.now += beat
			if x.powered {
				m.pinged(Pinged{To: "a"})
			}
			if slices.Contains(m.out, Effect(PingPostmaster{To: "a"})) {
				asked++
				if x.answers {
					m.postmasterPinged(PostmasterPinged{To: "a"})
				}
			}
		}
		if asked > 1 {
			t.Errorf("%s: one silence cost the primary %d forks", x.name, asked)
		}
		if took := m.now - last; took != x.dead {
			t.Errorf("%s: counts as dead after %v, want %v", x.name, took, x.dead)
		}
	}
}

// A starved primary needs seconds to connect to an agent that has just started.
func TestNewAgentWaitsForAPrimaryWhoseKernelAnswers(t *testing.T) {
	const s, beat = time.Second, time.Second / 10
	c := Member{Node: "c", Incarnation: 1}
	for _, x := range []struct {
		name         string
		answers      time.Duration // for how long its kernel does
		upstream     NodeID
		otherStreams bool
		suspected    time.Duration
	}{
		{"without power", 0, "a", true, s/2 + beat},
		{"power cut later", 3 * s, "a", true, 3*s + s/2 + beat},
		{"cold start", time.Hour, "", false, s/2 + beat},
		{"this standby streams", time.Hour, "a", false, 30 * s},
		{"another standby streams", time.Hour, "", true, 30 * s},
	} {
		m := &machine{State: New(Config{Self: "b", Peers: []NodeID{"a", "c"}, Timing: Timing{Heartbeat: beat, Suspect: s / 2, SelfFence: 2 * s, Stall: 3 * s}})}
		m.cluster.Primary.Node, m.cluster.S, m.pg.Upstream = "a", []Member{c}, x.upstream
		for !m.suspicious() {
			if fault := m.LinkFaults(); fault != "" {
				t.Fatalf("%s: after %v, %s", x.name, m.now, fault)
			}
			m.now, m.out = m.now+beat, nil
			m.heartbeat("c", Heartbeat{Member: c, ReportsBlocked: true, NotStreaming: !x.otherStreams})
			m.pingSilent()
			if slices.Contains(m.out, Effect(Ping{To: "a", Postgres: true})) && m.now <= x.answers {
				m.pinged(Pinged{To: "a"})
			}
		}
		if m.now != x.suspected {
			t.Errorf("%s: suspected after %v, want %v", x.name, m.now, x.suspected)
		}
		m.heartbeat("a", Heartbeat{})
		if m.busy("a") {
			t.Errorf("%s: a late first heartbeat counts as a sign of load", x.name)
		}
	}
}
