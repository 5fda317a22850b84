package cluster

import (
	"testing"
	"time"
)

func primaryWith(b Member) *machine {
	m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b"}, Timing: Timing{Suspect: time.Second / 2, Remove: 2 * time.Second, Steady: time.Second}})}
	m.cluster = ClusterState{S: []Member{b}, K: 1, Nodes: []Node{{ID: "a"}, {ID: "b"}}}
	m.sync.links = []link{{member: b}}
	return m
}

// TestLinkProgress polls one standby every 100 ms for 5 s while the primary writes 100 bytes per poll.
func TestLinkProgress(t *testing.T) {
	b := Member{"b", 1}
	for _, c := range []struct {
		name           string
		sender         func(end LSN) Sender // nil: the primary does not answer
		gone, caughtUp bool
	}{
		{"always just behind", func(end LSN) Sender { return Sender{Streaming: true, Flush: end - 10, Received: end} }, false, true},
		{"flushes inside records", func(end LSN) Sender { return Sender{Streaming: true, Flush: 1, Received: end / 2} }, false, false},
		{"catches up", func(end LSN) Sender { return Sender{Flush: end / 2, Received: end / 2} }, false, false},
		{"stuck", func(LSN) Sender { return Sender{Streaming: true, Flush: 1, Received: 50} }, true, false},
		{"receives the same WAL again", func(end LSN) Sender { return Sender{Flush: 1, Received: end % 300} }, true, false},
		{"unobserved", nil, false, false},
	} {
		m := primaryWith(b)
		for end := LSN(100); end <= 5000; end += 100 {
			m.now += 100 * time.Millisecond
			m.heartbeat("b", Heartbeat{Member: b, Healthy: true})
			m.pg = Postgres{Running: true, Primary: true, End: end, SendersUnknown: c.sender == nil}
			if c.sender != nil {
				s := c.sender(end)
				s.Member, s.Named = b, true
				m.pg.Senders = []Sender{s}
			}
			m.linksSeen()
		}
		l := m.link(b)
		if gone, caughtUp := m.gone(b), l.ok && m.caughtUp(l); gone != c.gone || caughtUp != c.caughtUp {
			t.Errorf("%s: gone %v, caught up %v", c.name, gone, caughtUp)
		}
	}
}

// TestProgressInHeartbeats measures how long a standby stays in S while its walsender shows nothing new.
func TestProgressInHeartbeats(t *testing.T) {
	const never, mb = time.Minute, 1 << 20
	b := Member{"b", 1}
	for _, c := range []struct {
		name string
		beat func(n LSN) Heartbeat
		want time.Duration
	}{
		{"receives", func(n LSN) Heartbeat { return Heartbeat{Received: 1000 + n} }, never},
		{"replays before it reconnects", func(n LSN) Heartbeat { return Heartbeat{Replayed: n, NotStreaming: true} }, never},
		{"replays with a stuck receiver", func(n LSN) Heartbeat { return Heartbeat{Replayed: n} }, 2700 * time.Millisecond},
		{"hangs flushing a segment", func(n LSN) Heartbeat { return Heartbeat{Received: min(n, 2) * 8 * mb} }, 4700 * time.Millisecond},
	} {
		m := primaryWith(b)
		m.sync.links[0].received = 1000
		for n := LSN(1); m.now < never && !m.gone(b); n++ {
			m.now += 100 * time.Millisecond
			hb := c.beat(n)
			hb.Member, hb.Healthy = b, true
			m.heartbeat("b", hb)
			m.pg = Postgres{Running: true, Primary: true, End: 100 * mb}
			if !hb.NotStreaming {
				m.pg.Senders = []Sender{{Member: b, Named: true, Streaming: true, Flush: 1}}
			}
			m.linksSeen()
		}
		if m.now != c.want {
			t.Errorf("%s: gone after %v, want %v", c.name, m.now, c.want)
		}
	}
}
