package cluster

import (
	"testing"
	"time"
)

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
		m := &machine{State: New(Config{Self: "a", Peers: []NodeID{"b"}, Timing: Timing{Suspect: time.Second / 2, Remove: 2 * time.Second, Steady: time.Second}})}
		m.reg = Register{S: []Member{b}, K: 1, Nodes: []Node{{ID: "a"}, {ID: "b"}}}
		m.sync.links = []link{{member: b}}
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
