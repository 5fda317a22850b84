package cluster

import (
	"slices"
	"time"
)

// link is how one standby's stream has been doing.
type link struct {
	member Member
	ok     bool
	since  time.Duration // since when it is ok, or not
	flush  LSN           // exact
	record LSN           // the last Sender.Flush
	moved  time.Duration // when flush last moved or had nothing to do
	near   time.Duration // when it last held all that we had at the look before
	twice  bool

	received LSN           // the highest Sender.Received, so that WAL sent again is no progress
	replayed LSN           // likewise
	advanced time.Duration // when it last made progress
	behind   time.Duration // when it was last not near

	reported   LSN           // the last Sender.Received
	reportedAt time.Duration // when that changed, or there was no stream
}

// linksSeen judges every stream. A standby that is connected but that
// stands still behind us is as good as gone; two streams under one name are
// nobody's.
func (m *machine) linksSeen() {
	if !m.pg.Primary || !m.pg.Running {
		return
	}
	links, end := slices.Clone(m.sync.links), m.pg.flushedTo()
	for i := range links {
		links[i].twice = false
	}
	for _, s := range m.pg.Senders {
		if !s.Named {
			continue
		}
		i := slices.IndexFunc(links, func(l link) bool { return l.member == s.Member })
		if i < 0 {
			links = append(links, link{member: s.Member, since: m.now, moved: m.now, reportedAt: m.now})
		}
	}
	for i := range links {
		l := &links[i]
		n, ok := 0, false
		for _, s := range m.pg.Senders {
			if s.Named && s.Member == l.member {
				n++
				ok = s.Streaming
				l.noteReceived(s.Received, m.now)
				if s.Received != l.reported {
					l.reported, l.reportedAt = s.Received, m.now
				}
				flush := max(s.Flush, s.Flushed)
				if flush != l.flush || flush >= end {
					l.moved = m.now
				}
				if flush >= min(m.sync.end, end) {
					l.near = m.now
				} else {
					l.behind = m.now
				}
				l.flush, l.record = flush, s.Flush
			}
		}
		m.noteHeartbeat(l, n > 0)
		l.twice = n > 1
		ok = ok && n == 1 && m.now-l.moved <= m.linkPatience(l.member)
		if ok != l.ok {
			l.ok, l.since = ok, m.now
		}
		if n == 0 {
			l.flush, l.reportedAt = 0, m.now
		}
		if m.streamIsDead(*l) {
			l.reportedAt = m.now
			m.emit(EndSenders{Member: l.member})
		}
	}
	m.sync.links, m.sync.end = links, end
}

// streamIsDead reports whether a walsender only keeps its slot from a standby that may return.
// Postgres's own timeout cannot tell that from a long flush, after which the standby would replay
// all that it has before it connects again.
func (m *machine) streamIsDead(l link) bool {
	t, silence := m.cfg.Timing, m.now-max(l.moved, l.reportedAt)
	if m.busy(m.cfg.Self) && silence <= t.flushLimit() { // the silence may be this host's, and a new login would be slow
		return false
	}
	if !m.alive(l.member.Node) {
		return silence > 2*t.Suspect
	}
	return silence > t.Stall+2*t.Grace && !m.saysOverloaded(l) && !m.waitsForThisHost(l)
}

// linkPatience is how long a stream may stand still behind this primary.
func (m *machine) linkPatience(x Member) time.Duration {
	if m.busyLink(x.Node) {
		return m.cfg.Timing.Stall
	}
	return m.cfg.Timing.Suspect
}

// merelyBusy reports whether a standby that acknowledges nothing is probably just short of CPU or disk time.
func (m *machine) merelyBusy(l link) bool {
	p := m.peer(l.member.Node)
	return m.saysOverloaded(l) || p != nil && p.hb.Healthy && m.busyLink(p.id) && !l.twice && m.now-max(l.since, l.advanced) < m.cfg.Timing.SlowLimit()
}

// saysOverloaded reports whether a standby's own agent vouches that it is only slow.
func (m *machine) saysOverloaded(l link) bool {
	p := m.peer(l.member.Node)
	vouches := p != nil && m.alive(p.id) && p.hb.Member == l.member && p.hb.Healthy && p.hb.Overloaded
	return vouches && !l.twice && m.now-max(l.since, l.advanced) < m.cfg.Timing.flushLimit()
}

func (m *machine) link(x Member) link {
	for _, l := range m.sync.links {
		if l.member == x {
			return l
		}
	}
	return link{member: x}
}

// flushed counts the members of s that have confirmed l, ourselves included
// where s names us: then our own disk holds it.
func (m *machine) flushed(s []Member, l LSN) int {
	n := 0
	if m.is(OwnDiskAlways) && !slices.Contains(s, m.self()) && m.pg.End >= l {
		n++
	}
	for _, x := range s {
		if x == m.self() {
			if m.pg.End >= l {
				n++
			}
			continue
		}
		k := m.link(x)
		if k.ok && !k.twice && k.flush >= l {
			n++
		}
	}
	return n
}

// okay counts the members of s, other than ourselves, that can confirm now.
func (m *machine) okay(s []Member) int {
	n := 0
	for _, x := range m.others(s) {
		if m.link(x).ok {
			n++
		}
	}
	return n
}

func (l *link) noteReceived(to LSN, now time.Duration) {
	if to > l.received && l.received != 0 {
		l.moved, l.advanced = now, now
	}
	l.received = max(l.received, to)
}

// noteHeartbeat adds the progress that only the standby's own agent can see.
func (m *machine) noteHeartbeat(l *link, connected bool) {
	hb, alive := m.latest(l.member.Node)
	if !alive || hb.Member != l.member || hb.Timeline != m.cluster.Timeline {
		return
	}
	switch {
	case connected: // a walreceiver with a backlog replies only once per segment
		l.noteReceived(hb.Received, m.now)
	case hb.Healthy && hb.NotStreaming && l.replayed < min(hb.Replayed, l.received):
		l.advanced = m.now // it reconnects only after it has replayed what it received
	case m.pg.SendersUnknown && hb.Healthy && !hb.NotStreaming:
		l.advanced = m.now
	}
	l.replayed = max(l.replayed, hb.Replayed)
}

// flushingBulk reports whether a connected standby is probably in a long fsync, which shows no progress.
func (m *machine) flushingBulk(l link) bool {
	const bulk = 1 << 20
	return l.flush != 0 && l.received > l.record+bulk && m.advancing(l, m.cfg.Timing.Suspect+2*m.cfg.Timing.Remove)
}

// merelySlow reports whether commits wait only for long fsyncs, which deserves no alarm.
func (m *machine) merelySlow() bool {
	working := without(m.steady().Names, func(x Member) bool { return !m.link(x).ok && !m.flushingBulk(m.link(x)) })
	return len(working) >= m.cluster.K
}

// advancing reports whether a standby has made progress within d. One that is catching up
// after a reconnect cannot acknowledge commits yet, but is not stuck.
func (m *machine) advancing(l link, d time.Duration) bool {
	return l.advanced != 0 && m.now-l.advanced < d && !l.twice
}

// waitsForThisHost reports whether a standby is well, and probably gets no WAL because this primary is overloaded.
func (m *machine) waitsForThisHost(l link) bool {
	hb, heard := m.latest(l.member.Node)
	well := heard && hb.Member == l.member && hb.Healthy && !hb.Overloaded
	return well && m.overloaded() && m.now-l.since < m.cfg.Timing.overloadLimit()
}

// worthWaitingFor counts the standbys in S that acknowledge commits or are on their way to it.
func (m *machine) worthWaitingFor() int {
	n := 0
	for _, x := range m.others(m.cluster.S) {
		if l := m.link(x); l.ok || m.advancing(l, m.cfg.Timing.Degrade) || m.waitsForThisHost(l) || m.saysOverloaded(l) {
			n++
		}
	}
	return n
}

// caughtUp reports whether a standby may become synchronous. Under constant writes it is
// never exactly at the end of WAL, so staying within one poll of it counts too.
func (m *machine) caughtUp(l link) bool {
	return l.flush >= m.pg.flushedTo() || m.now-max(l.behind, l.since) >= 2*m.cfg.Timing.Steady
}
