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

// Without commits, no poll sees a record boundary: End and Sender.Flush stand still.
func TestLinkDuringABulkLoad(t *testing.T) {
	const end = 50
	b := Member{"b", 1}
	for _, c := range []struct {
		name                   string
		record                 LSN
		loadEnds, standbyStops LSN
		gone                   bool
	}{
		{"joins", 0, 5000, 5000, false},
		{"has all of a transaction that is idle", end - 10, 500, 500, false},
		{"stops", end, 5000, 500, true},
	} {
		m := primaryWith(b)
		for at := LSN(100); at <= 5000; at += 100 {
			m.now += 100 * time.Millisecond
			m.heartbeat("b", Heartbeat{Member: b, Healthy: true})
			has := min(at, c.standbyStops)
			m.pg = Postgres{Running: true, Primary: true, End: end, Flushed: min(at, c.loadEnds),
				Senders: []Sender{{Member: b, Named: true, Streaming: true, Flush: c.record, Flushed: has, Received: has}}}
			m.linksSeen()
		}
		gone, caughtUp, confirms := m.gone(b), m.caughtUp(m.link(b)), m.flushed(m.cluster.S, 450) == 1
		if gone != c.gone || caughtUp == c.gone || confirms == c.gone {
			t.Errorf("%s: gone %v, caught up %v, confirms %v", c.name, gone, caughtUp, confirms)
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
