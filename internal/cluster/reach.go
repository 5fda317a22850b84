package cluster

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// This file tracks which members can connect to which, and keeps Raft's leadership, the primary and
// the synchronous standbys where the others reach them. Only availability rests on it.
//
// Heartbeats show that open connections work. Probes show that new ones do.

// Blocked is what an agent knows to be wrong with its way to one peer.
type Blocked struct {
	Node     NodeID `json:"Node"`
	Silent   bool   `json:"Silent,omitempty"`   // no heartbeat arrives from it
	Agent    bool   `json:"Agent,omitempty"`    // its agent port takes no connection from here
	NoCall   bool   `json:"NoCall,omitempty"`   // nor does a call back work
	Postgres bool   `json:"Postgres,omitempty"` // its running Postgres takes no connection from here
}

// ProbeLink asks for a new, direct connection to a peer's agent, and one to its Postgres if that
// is set. Exactly one LinkProbed answers it.
type ProbeLink struct {
	To       NodeID
	Postgres bool
}

// LinkProbed says which of a peer's ports took a connection. It may also come unasked.
type LinkProbed struct {
	To              NodeID
	Agent, Postgres bool
	Either          bool // the agent took a connection or called back
	Accepted        bool // the peer's kernel accepted on the agent's port, even if the agent did not answer
}

// CheckLinks asks for the next probes soon.
type CheckLinks struct{}

// port is the record of probes of one port of a peer.
type port struct {
	failures int // in a row, while the peer said that it listens
	since    time.Duration
	blocked  bool // until a probe succeeds
}

// blockedAfter is how many probes must fail in a row. A lost packet can fail one.
const blockedAfter = 3

// notePort records a probe. A port is blocked once all probes have failed for the time of patience.
func (m *machine) notePort(p *port, open, listens bool, patience time.Duration) {
	switch {
	case open:
		*p = port{}
	case !listens:
		p.failures = 0
	case p.failures == 0:
		p.failures, p.since = 1, m.now
	default:
		p.failures++
		p.blocked = p.blocked || p.failures >= blockedAfter && m.now-p.since >= patience
	}
}

func (m *machine) linkProbed(e LinkProbed) {
	m.peers = slices.Clone(m.peers)
	p := m.peer(e.To)
	if p == nil {
		return
	}
	p.probing = false
	// Load delays a TLS handshake, but a kernel needs no CPU time to accept a connection.
	// Only a storm of logins keeps it from that, by filling Postgres's listen queue.
	heard, patience := m.fresh(p.id), 2*m.cfg.Timing.Suspect
	slow := e.Accepted && m.busyLink(p.id)
	mayBeStorm := e.Accepted && m.busy(p.id) && !p.hb.ListenQueuesFree
	if m.busyLink(p.id) {
		patience = m.cfg.Timing.SlowLimit()
	}
	m.notePort(&p.agent, e.Agent, heard && !slow, patience)
	m.notePort(&p.either, e.Either, heard && !slow, patience)
	m.notePort(&p.postgres, e.Postgres || m.cfg.Witness, heard && p.hb.Listening && !mayBeStorm, patience)
}

// probeLinks probes all peers together, so that their results can be compared. It does so seldom
// unless something looks wrong.
func (m *machine) probeLinks() {
	retry := m.cfg.Timing.Retry
	every := 20 * retry
	lostStream := m.pg.Running && !m.pg.Primary && m.pg.Upstream == "" && !m.cluster.Electing() && !m.cluster.InS(m.cluster.Primary)
	if m.checkLinks || lostStream {
		every = 4 * retry
	}
	for _, p := range m.peers {
		for _, x := range []port{p.agent, p.either, p.postgres} {
			switch {
			case !m.fresh(p.id):
			case !p.probed || x.failures > 0 && !x.blocked:
				every = retry
			case x.blocked || m.blocked(p.id, m.cfg.Self).Agent: // the way back may be broken too
				every = min(every, 4*retry)
			}
		}
	}
	if m.probedAt != 0 && m.now-m.probedAt < every {
		return
	}
	m.peers = slices.Clone(m.peers)
	for i := range m.peers {
		if p := &m.peers[i]; m.fresh(p.id) && !p.probing {
			p.probing, p.probed, m.probedAt, m.checkLinks = true, true, max(m.now, 1), false
			m.emit(ProbeLink{To: p.id, Postgres: p.hb.Listening && !m.cfg.Witness})
		}
	}
}

// ownBlocked returns the faults for this node's heartbeat.
func (m *machine) ownBlocked() (all []Blocked) {
	for _, p := range m.peers {
		starting := !p.heard && m.now <= m.cfg.Timing.Suspect
		if b := m.blocked(m.cfg.Self, p.id); b.Silent && !starting || b.Agent || b.Postgres {
			all = append(all, b)
		}
	}
	return all
}

// blocked returns what from says of its way to another node. A silent node says nothing.
func (m *machine) blocked(from, to NodeID) Blocked {
	if p := m.peer(to); from == m.cfg.Self && p != nil {
		return Blocked{Node: to, Silent: !m.fresh(to), Agent: p.agent.blocked, NoCall: p.either.blocked, Postgres: p.postgres.blocked}
	}
	if p := m.peer(from); p != nil && m.fresh(from) {
		for _, b := range p.hb.Blocked {
			if b.Node == to {
				return b
			}
		}
	}
	return Blocked{}
}

// linked reports whether the agents of x, which this node must hear, and y can talk both ways.
func (m *machine) linked(x, y NodeID) bool {
	return m.fresh(x) && (y == m.cfg.Self || m.peer(y) != nil) &&
		!m.blocked(x, y).Silent && !m.blocked(y, x).Silent && !m.blocked(x, y).NoCall && !m.blocked(y, x).NoCall
}

// linkedToMajority reports whether x could lead Raft without the help of absent.
func (m *machine) linkedToMajority(x, absent NodeID) bool {
	voters, reached := 0, 0
	for _, n := range m.cluster.Nodes {
		if n.Voter == 0 {
			continue
		}
		voters++
		if n.ID != absent && m.linked(x, n.ID) {
			reached++
		}
	}
	return 2*reached > voters
}

// reachesQuorum reports whether enough of S for a promotion pass the test.
func (m *machine) reachesQuorum(reaches func(NodeID) bool) bool {
	need, _ := m.cluster.Quorum()
	for _, s := range m.cluster.S {
		if reaches(s.Node) {
			need--
		}
	}
	return need <= 0
}

// couldElect reports whether x, as Raft's leader, would get enough reports for a promotion.
func (m *machine) couldElect(x NodeID) bool {
	return m.reachesQuorum(func(id NodeID) bool { return m.linked(x, id) })
}

// leaderRank says how much x could do as Raft's leader: serve the primary (1), replace it (2), or both.
// Of a node that is silent here, x's word counts only once x has had time to miss it too.
func (m *machine) leaderRank(x NodeID) (rank int) {
	t := m.cfg.Timing
	reaches := func(id NodeID) bool {
		witness, missed := m.peer(x), m.peer(id)
		if witness != nil && missed != nil && !m.fresh(id) && witness.heardAt <= missed.heardAt+t.Suspect+2*t.Heartbeat {
			return false
		}
		return m.linked(x, id)
	}
	if reaches(m.cluster.Primary.Node) {
		rank++
	}
	if len(m.cluster.S) > 0 && (m.cluster.Electing() || !m.cluster.Paused) && m.reachesQuorum(reaches) {
		rank += 2
	}
	return rank
}

// yieldLeadership hands Raft's leadership to a voter with better links. Raft itself keeps any leader
// that reaches a majority. An election waits for the transfer, but goes ahead if that fails.
func (m *machine) yieldLeadership() {
	t, e := m.cfg.Timing, &m.elect
	to := m.betterLeader()
	if to == "" && m.leadsUnheard() {
		e.outrankedAt, e.unheardAt = 0, cmp.Or(e.unheardAt, max(m.now, 1))
		if m.now-e.unheardAt > t.SelfFence {
			e.unheardAt = 0
			m.emit(TransferLeadership{})
		}
		return
	}
	switch e.unheardAt = 0; {
	case to == "" || m.now < e.yieldAt:
		e.outrankedAt = 0
	case e.outrankedAt == 0:
		e.outrankedAt, e.nextAt = max(m.now, 1), max(e.nextAt, m.now+3*t.Heartbeat)
	case m.now-e.outrankedAt >= 2*t.Heartbeat: // heartbeats from before a pause have been replaced
		e.nextAt, e.yieldAt = m.now+t.Retry, m.now+4*t.Retry
		m.emit(TransferLeadership{To: to})
	}
}

// leadsUnheard reports whether Raft reaches a majority that cannot reach this node, which happens
// where calls back fail. A primary that commits may go on all the same.
func (m *machine) leadsUnheard() bool {
	serving := m.lead.phase == leadOpen && m.sync.short == 0
	return !serving && !m.linkedToMajority(m.cfg.Self, "") && !m.is(LeaderIgnoresLinks)
}

// betterLeader returns the voter with the best links, or "" if this node can do what is needed now.
func (m *machine) betterLeader() NodeID {
	if m.cluster.Electing() && m.couldElect(m.cfg.Self) || m.is(LeaderIgnoresLinks) {
		return ""
	}
	if primary := m.cluster.Primary.Node; !m.cluster.Electing() && m.linked(m.cfg.Self, primary) {
		if p := m.peer(primary); p == nil && m.healthy() || p != nil && p.hb.Healthy {
			return ""
		}
	}
	to, best := NodeID(""), m.leaderRank(m.cfg.Self)
	cutOff := !m.linkedToMajority(m.cfg.Self, "") // it leads over old connections, which may carry a transfer too
	for _, n := range m.cluster.Nodes {
		p := m.peer(n.ID)
		if p == nil || !p.hb.ReportsBlocked || !m.voting(n) || !cutOff && !m.linked(m.cfg.Self, n.ID) || !m.linkedToMajority(n.ID, "") {
			continue
		}
		if rank := m.leaderRank(n.ID); rank > best {
			to, best = n.ID, rank
		}
	}
	return to
}

// followers counts the running standbys, other than absent, that could stream from x.
// It also returns those that probes show could not.
func (m *machine) followers(x, absent NodeID) (able int, unable []string) {
	for _, n := range m.cluster.Nodes {
		switch {
		case n.ID == x || n.Witness || n.Reader || !m.fresh(n.ID):
		case m.blocked(n.ID, x).Postgres || m.blocked(n.ID, x).NoCall: // its agent issues the credential
			unable = append(unable, string(n.ID))
		case n.ID != absent:
			able++
		}
	}
	return able, unable
}

// unreachable says why x would have too few standbys if it replaced the primary, or returns "".
func (m *machine) unreachable(x NodeID) string {
	able, unable := m.followers(x, m.cluster.Primary.Node)
	if able >= m.cluster.K || len(unable) == 0 {
		return ""
	}
	return strings.Join(unable, ", ") + " cannot connect to it for replication"
}

// poorSuccessor reports whether a standby should be synchronous only while k needs it: an election
// goes to whichever has the most WAL, even if nobody can follow it.
func (m *machine) poorSuccessor(x Member) bool { return x != m.self() && m.unreachable(x.Node) != "" }

// passesOver reports whether the election should first try without x's report, as if it were lost.
// Nobody could fetch WAL from x or follow it, and the others are a quorum.
func (m *machine) passesOver(x Member) bool {
	return m.now-m.elect.since < m.cfg.Timing.Grace && m.unreachable(x.Node) != "" &&
		m.reachesQuorum(func(id NodeID) bool { return m.linked(m.cfg.Self, id) && m.unreachable(id) == "" })
}

// yieldsForLinks reports whether this primary should be replaced because too few standbys can
// connect to it, while enough could connect to one of them.
func (m *machine) yieldsForLinks() bool {
	if m.cluster.Primary != m.self() || m.cluster.Paused || m.is(PrimaryIgnoresLinks) {
		return false
	}
	if m.sync.short != 0 && m.now-m.sync.short > m.cfg.Timing.SelfFence && !m.linkedToMajority(m.cfg.Self, "") {
		return true // their reports do not reach it
	}
	if m.okay(m.cluster.S) >= m.cluster.K && !m.agent.ProxyBlocked {
		return false // the open streams still work, and a failover would end every client's session
	}
	if able, unable := m.followers(m.cfg.Self, ""); able >= m.cluster.K || len(unable) == 0 {
		return false
	}
	return slices.ContainsFunc(m.peers, func(p peer) bool { return m.couldSucceed(p) || m.fresh(p.id) && p.hb.HasSuccessor })
}

// couldSucceed reports whether p is a synchronous standby that enough others could follow.
func (m *machine) couldSucceed(p peer) bool {
	able, _ := m.followers(p.id, "")
	return able >= m.cluster.K && m.fresh(p.id) && m.cluster.InS(p.hb.Member) && p.hb.Healthy && p.hb.Qualified
}

// hasSuccessor tells the primary of a standby that it cannot hear itself.
func (m *machine) hasSuccessor() bool {
	primary := m.cluster.Primary.Node
	if !m.blocked(m.cfg.Self, primary).Postgres || !m.linkedToMajority(m.cfg.Self, primary) || !m.couldElect(m.cfg.Self) {
		return false
	}
	return slices.ContainsFunc(m.peers, func(p peer) bool { return p.id != primary && p.hb.NotStreaming && m.couldSucceed(p) })
}

// linkObstacle requires a voter that could hold the election without the primary.
func (m *machine) linkObstacle() string {
	primary, cut := m.cluster.Primary.Node, ""
	for _, n := range m.cluster.Nodes {
		if n.ID == primary || !m.voting(n) {
			continue
		}
		if m.linkedToMajority(n.ID, primary) && m.couldElect(n.ID) {
			return ""
		}
		for _, o := range m.cluster.Nodes {
			if o.ID != primary && m.fresh(o.ID) && !m.linked(n.ID, o.ID) {
				cut = cmp.Or(cut, "the agents on "+string(n.ID)+" and "+string(o.ID)+" cannot reach each other")
			}
		}
	}
	return cmp.Or(cut, "no member reaches enough others to hold an election")
}

// LinkFaults describes the running members that this node cannot connect to, or returns "".
func (s State) LinkFaults() string {
	m := &machine{State: s}
	var faults []string
	for _, p := range m.peers {
		self, peer, b := string(m.cfg.Self), string(p.id), m.blocked(m.cfg.Self, p.id)
		if b.Silent {
			if by := m.heardBy(p); by != "" && !m.awaitsFirstHeartbeat(p) && (p.heard || !m.starvedSinceStart()) {
				faults = append(faults, "nothing from "+peer+" reaches "+self+", although "+string(by)+" hears it")
			}
			continue
		}
		switch {
		case b.NoCall && m.blocked(p.id, m.cfg.Self).Agent:
			faults = append(faults, self+" and "+peer+" cannot open new connections to each other's agent port, or large packets are lost between them")
		case b.NoCall:
			faults = append(faults, self+" cannot connect to the agent port of "+peer+", although it hears from "+peer)
		case b.Agent:
			faults = append(faults, "one-way link: "+self+" cannot connect to the agent port of "+peer+", but "+peer+" reaches "+self)
		}
		if b.Postgres {
			faults = append(faults, self+" cannot connect to the Postgres port of "+peer)
		}
	}
	return strings.Join(faults, "; ")
}

// heardBy returns a peer that still hears one that has long been silent here.
func (m *machine) heardBy(silent peer) NodeID {
	for _, p := range m.peers {
		if m.fresh(p.id) && !m.blocked(p.id, silent.id).Silent && p.heardAt > silent.heardAt+m.cfg.Timing.SelfFence {
			return p.id
		}
	}
	return ""
}
