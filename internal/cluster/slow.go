package cluster

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file tells a slow host from a dead one. A host without power is silent on every channel at
// once. One whose kernel still answers, or that still moves WAL, gets more time. Only availability
// rests on it.

// Ping asks whether a peer's kernel accepts a connection to the agent's port within Timing.Suspect.
// That needs no CPU time from the agent. If it refuses and Postgres is set, that port is tried.
type Ping struct {
	To       NodeID
	Postgres bool
}

// Pinged answers a Ping that succeeded.
type Pinged struct {
	To        NodeID
	AgentGone bool // only Postgres's port took the connection
}

// PingPostmaster asks whether a peer's Postgres answers a new connection within Timing.Stall. It does
// on a starved host, but not on a frozen one. That costs the peer a fork.
type PingPostmaster struct{ To NodeID }

// PostmasterPinged answers a PingPostmaster that succeeded.
type PostmasterPinged struct{ To NodeID }

// SlowLimit is how long a sign of life other than a heartbeat can excuse a host, and for how long
// an overload is remembered.
func (t Timing) SlowLimit() time.Duration { return 3 * t.Stall }

// RaftPatience is added to the timeouts of a voter among overloaded hosts.
func (t Timing) RaftPatience() time.Duration { return t.Stall / 2 }

// overloadLimit is how long an overloaded host may be silent where replacing it would not help.
func (t Timing) overloadLimit() time.Duration { return 20 * t.Stall }

// flushLimit is how long a saturated disk, or an overloaded standby, may show no progress.
func (t Timing) flushLimit() time.Duration { return t.overloadLimit() / 2 }

// recently reports whether something that happened at t, or never if t is 0, was within SlowLimit.
func (m *machine) recently(t time.Duration) bool {
	return t != 0 && m.now-t < m.cfg.Timing.SlowLimit()
}

// advanceClock leaves out the time in which this agent did not run: it could not have heard anybody
// then. The self-fence time still counts it, because the others may have held an election.
func (m *machine) advanceClock(e Tick) {
	now, interval := e.Now-m.skipped, m.cfg.Timing.Heartbeat
	if stall := now - m.now - interval; stall > interval && m.contact != 0 && !m.is(SlowIsDead) {
		now, m.skipped = now-stall, m.skipped+stall
		m.contact, m.read.at, m.prop.at = m.contact-stall, m.read.at-stall, m.prop.at-stall
		m.stalledAt = now
		if stall > m.cfg.Timing.Suspect {
			m.overload.silentAt = now
		}
		m.excusePeers(now)
	}
	m.now, m.wall = now, e.Wall
}

// excusePeers treats a stalled primary's live peers as if they had answered a ping. A starved agent
// may tick many times before it reads its sockets. A standby must not wait longer for a dead primary.
func (m *machine) excusePeers(now time.Duration) {
	if !m.pg.Primary {
		return
	}
	m.peers = slices.Clone(m.peers)
	for i, p := range m.peers {
		if m.alive(p.id) {
			m.peers[i].pingedAt = now
		}
	}
}

// pingSilent pings peers early enough for an answer to arrive before they count as dead.
func (m *machine) pingSilent() {
	for _, p := range m.peers {
		if m.now-max(p.heardAt, p.pingedAt) > m.cfg.Timing.Suspect/2 && (m.alive(p.id) || m.mayYetConnect(p)) {
			m.emit(Ping{To: p.id, Postgres: p.hb.Listening || !p.heard})
		}
	}
}

// mayYetConnect reports whether this agent is too new to have heard a peer that is too starved for a TLS handshake.
func (m *machine) mayYetConnect(p peer) bool { return !p.heard && m.now < m.cfg.Timing.flushLimit() }

// starvedSinceStart reports whether this agent is new, and may itself be too starved for those handshakes.
func (m *machine) starvedSinceStart() bool {
	return m.busy(m.cfg.Self) && m.now+m.skipped < m.cfg.Timing.flushLimit()
}

// raftMayBeStarting reports whether this agent is new and reaches most hosts, whose agents may have restarted with it.
func (m *machine) raftMayBeStarting() bool {
	reached := 0
	for _, p := range m.peers {
		if m.fresh(p.id) || m.now-p.pingedAt <= m.cfg.Timing.Suspect {
			reached++
		}
	}
	return 2*reached >= len(m.peers) && m.now+m.skipped < m.cfg.Timing.SlowLimit()
}

// awaitsFirstHeartbeat reports whether a peer that was never heard may only be starved.
// After a cold start no standby streams, and nobody is waited for.
func (m *machine) awaitsFirstHeartbeat(silent peer) bool {
	streams := func(p peer) bool { return m.fresh(p.id) && m.cluster.InS(p.hb.Member) && !p.hb.NotStreaming }
	followed := m.pg.Upstream != "" || slices.ContainsFunc(m.peers, streams)
	return followed && m.mayYetConnect(silent) && m.now-silent.pingedAt <= m.cfg.Timing.Suspect
}

// alive reports whether a peer is heard, or is silent but has earned more time.
func (m *machine) alive(id NodeID) bool {
	if m.fresh(id) {
		return true
	}
	t, p := m.cfg.Timing, m.peer(id)
	if p == nil || !p.heard || m.now-p.pingedAt > t.Suspect || m.is(SlowIsDead) {
		return false
	}
	silence := m.now - p.heardAt
	if p.hb.Overloaded && id != m.cluster.Primary.Node {
		return silence < t.overloadLimit()
	}
	if p.hb.Overloaded && m.failoverWasVain() {
		postgresRuns := p.starved(t) || m.recently(m.walMovedAt(p)) // it does not on a frozen host
		return silence < t.SlowLimit() || postgresRuns && silence < t.overloadLimit()
	}
	serving := m.now-m.walMovedAt(p) < t.Stall || p.agentGoneAt > p.heardAt // a new agent may be starting; if not, the guard stops Postgres
	return silence < t.Stall || (serving || p.starved(t)) && silence < t.SlowLimit()
}

// sparesSilentPrimary reports whether only a failover that did not help keeps the primary from being replaced.
func (m *machine) sparesSilentPrimary() bool {
	p := m.peer(m.cluster.Primary.Node)
	return p != nil && m.alive(p.id) && m.now-p.heardAt > m.cfg.Timing.SlowLimit()
}

// walMovedAt returns when a peer's Postgres was last seen to send or to acknowledge WAL.
func (m *machine) walMovedAt(p *peer) time.Duration {
	if p.id != m.cluster.Primary.Node {
		return m.link(p.hb.Member).moved
	}
	last := m.receivedAt
	for _, standby := range m.peers {
		last = max(last, standby.grewAt)
	}
	return last
}

// busy reports whether a host is alive, but cannot be expected to answer promptly.
func (m *machine) busy(id NodeID) bool {
	if id == m.cfg.Self {
		return m.overloaded() || m.recently(m.stalledAt) || m.recently(m.overload.slowDiskAt)
	}
	p := m.peer(id)
	return p != nil && m.alive(id) && (p.hb.Overloaded || m.recently(p.silentAt))
}

// pinged also notes a silence that outlasts Suspect. The peer is busy for a while after it.
func (m *machine) pinged(e Pinged) {
	p := m.peer(e.To)
	if p == nil {
		return
	}
	p.pingedAt = m.now
	if e.AgentGone {
		p.agentGoneAt = m.now
	} else if p.heard && !m.fresh(e.To) {
		if p.silentAt <= p.heardAt && e.To == m.cluster.Primary.Node && !p.starved(m.cfg.Timing) {
			m.emit(PingPostmaster{To: e.To})
		}
		p.silentAt = m.now
	}
}

// postmasterPinged ignores an answer that a heartbeat has overtaken.
func (m *machine) postmasterPinged(e PostmasterPinged) {
	if p := m.peer(e.To); p != nil && !m.fresh(e.To) {
		p.starvedAt = m.now
	}
}

// starved reports whether the peer was seen to be slow, and not frozen, since just before its last heartbeat.
func (p *peer) starved(t Timing) bool { return p.starvedAt != 0 && p.heardAt-p.starvedAt < t.Stall }

// busyLink reports whether load at either end explains a slow connection to a live peer.
func (m *machine) busyLink(id NodeID) bool {
	return m.busy(id) || m.busy(m.cfg.Self) && m.alive(id)
}

// SlowPeers returns the live peers whose answers may take seconds.
func (s State) SlowPeers() (slow []NodeID) {
	m := &machine{State: s}
	for _, p := range m.peers {
		if m.busyLink(p.id) && p.agentGoneAt <= p.heardAt {
			slow = append(slow, p.id)
		}
	}
	return slow
}

// countVoters also counts the live ones, and reports whether one of those is busy.
func (m *machine) countVoters() (voters, alive int, busy bool) {
	for _, n := range m.cluster.Nodes {
		if n.Voter == 0 {
			continue
		}
		voters++
		if m.alive(n.ID) {
			alive, busy = alive+1, busy || m.busy(n.ID)
		}
	}
	return voters, alive, busy
}

// loadExplainsNoQuorum reports whether a majority is alive but busy, or this agent too starved to tell.
func (m *machine) loadExplainsNoQuorum() bool {
	voters, alive, busy := m.countVoters()
	return busy && 2*alive > voters || m.overloaded() && m.recently(m.stalledAt)
}

// raftMerelySlow reports whether this primary cannot read the cluster state only because hosts are
// busy or agents new. An election would have left fewer than k standbys connected, so its clients read nothing stale.
// Before it opens it has no clients, and it opens only once k standbys hold its first commit.
func (m *machine) raftMerelySlow() bool {
	connected := 0
	for _, s := range m.pg.Senders {
		if s.Named && (m.cluster.InS(s.Member) || !m.known) {
			connected++
		}
	}
	followed := len(m.cluster.S) == 0 || connected >= m.cluster.K
	if !m.known { // a majority of the members stands in for k
		followed = 2*connected >= len(m.peers)
	}
	notReplaced := followed || m.pg.SendersUnknown && m.busy(m.cfg.Self)
	if adopts := m.pg.Running && m.pg.Primary && m.lead.phase < leadOpen; adopts && notReplaced && (m.starvedSinceStart() || m.raftMayBeStarting()) {
		return true
	}
	return m.lead.phase != leadOff && (notReplaced || m.lead.phase < leadOpen) && m.loadExplainsNoQuorum()
}

// raftMayCatchUp reports whether load explains that the cluster state has been unread for that long.
func (m *machine) raftMayCatchUp(unread time.Duration) bool {
	return m.loadExplainsNoQuorum() && unread < m.cfg.Timing.overloadLimit()/2 && !m.alarms.has(alarm.NoQuorum)
}

// raftFailsAfter is how many reads in a row go unanswered only if Raft keeps losing its leader.
const raftFailsAfter = 7

// adaptRaftTimeouts gives Raft longer timeouts while it cannot keep a leader among busy hosts. Without a
// leader nobody could replace a dead primary. Raft's lease cannot change while the voter runs.
func (m *machine) adaptRaftTimeouts() {
	if m.voter.id == 0 || m.voter.asking || m.voter.joining || !m.voter.patient && m.readTries < raftFailsAfter {
		return
	}
	voters, alive, busy := m.countVoters()
	if want := busy && (m.voter.patient || 2*alive > voters); want != m.voter.patient && (want || !m.cluster.Electing()) {
		m.voter.patient = want
		m.emit(StartVoter{Voter: m.voter.id, Patient: want})
	}
}
