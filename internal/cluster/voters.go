package cluster

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file decides when a node votes, and keeps Raft's voters equal to the cluster state's.
// A voter that lost part of its log could undo a commit, so it rejoins under a new ID.
// A new member is a learner until its vote can only help.

type voting struct {
	id      uint64 // of the voter that takes part; 0: none
	index   uint64
	fresh   uint64 // the id to take if the old one is not good
	joining bool
	asking  bool
	patient bool     // see adaptRaftTimeouts
	heard   []NodeID // peers that said what they remember
	replAt  time.Duration
	inRaft  []uint64 // see Heartbeat.RaftVoters

	learners []NodeID // by the local log and the peers' answers
}

func (m *machine) voterStarted() {
	d := m.disk
	m.voter.learners = d.Learners
	switch {
	case !d.HasVoter || !d.HasPromise || d.Voter == 0:
		m.voter.joining = true // a blank host never returns under its former id
	case m.is(VoterUnchecked) || m.enoughRemember():
		m.startVoter(d.Voter, false)
	default:
		m.voter.asking = true
	}
}

func (m *machine) startVoter(id uint64, fresh bool) {
	m.voter.id, m.voter.index = id, m.disk.VoterIndex
	if fresh {
		m.voter.index = 0
	}
	m.voter.asking, m.voter.joining, m.voter.patient = false, false, false
	m.alarm(alarm.VoterBehind, false, "")
	m.emit(StartVoter{Voter: id, Fresh: fresh})
}

func (m *machine) voterTick() {
	if n, _ := m.cluster.Node(m.cfg.Self); n.Voter != 0 && n.Voter != m.disk.Voter && !m.voter.joining && m.voter.id != m.voter.fresh {
		m.rejoin() // these files are from before their voter was replaced
	}
	switch {
	case m.voter.asking:
		for _, p := range m.cfg.Peers {
			m.emit(Send{To: p, Message: Hello{Voter: m.disk.Voter}})
		}
	case m.voter.joining:
		if n, ok := m.cluster.Node(m.cfg.Self); m.known && ok && n.Voter == m.voter.fresh {
			m.startVoter(m.voter.fresh, true)
			return
		}
		if n, _ := m.cluster.Node(m.cfg.Self); !m.known || n.Voter == 0 && !m.caughtUpToVote(n) {
			return // the leader would not admit it yet
		}
		for _, p := range m.cfg.Peers {
			m.emit(Send{To: p, Message: JoinVoter{Voter: m.voter.fresh}})
		}
	}
}

func (m *machine) hello(from NodeID, h Hello) {
	r := Remember{Voter: h.Voter, Learners: m.disk.Learners}
	if m.known {
		r.Learners = m.cluster.Learners()
	}
	n, _ := m.cluster.Node(from) // a replaced voter would get the requests for its successor, so it is compared with that
	if p := m.peer(from); p != nil && (p.voterID == h.Voter || p.voterID == n.Voter) {
		r.Index = p.voterIdx
	}
	m.emit(Send{To: from, Message: r})
}

// remember starts the voter once enough peers have said that they remember
// nothing beyond what it holds.
func (m *machine) remember(from NodeID, r Remember) {
	if m.voter.joining && r.Voter == m.voter.fresh {
		m.startVoter(r.Voter, true)
		return
	}
	if !m.voter.asking || r.Voter != m.disk.Voter {
		return
	}
	if r.Index > m.disk.VoterIndex {
		m.rejoin()
		return
	}
	if !slices.Contains(m.voter.heard, from) {
		m.voter.heard = append(slices.Clip(m.voter.heard), from)
	}
	for _, id := range r.Learners {
		if !slices.Contains(m.voter.learners, id) {
			m.voter.learners = append(slices.Clip(m.voter.learners), id)
		}
	}
	if m.enoughRemember() {
		m.startVoter(m.disk.Voter, false)
	}
}

// rejoin gives up the voter on disk, and asks to be admitted under a new ID.
func (m *machine) rejoin() {
	m.mark(MarkVoterBehind)
	m.alarm(alarm.VoterBehind, true, "this node's Raft log is older than its peers last saw; it will rejoin as a new voter. "+
		"If most members have this alarm, none can: stop their agents, and run `holdfast cluster recover` on a member without it")
	m.voter.asking, m.voter.joining = false, true
}

// enoughRemember reports whether a majority of the voters has answered, counting this node.
// A silent learner does not count, because it must not keep the voters from starting.
func (m *machine) enoughRemember() bool {
	all, heard := 1, 1
	for _, id := range m.cfg.Peers {
		if slices.Contains(m.voter.heard, id) {
			all, heard = all+1, heard+1
		} else if !slices.Contains(m.voter.learners, id) {
			all++
		}
	}
	return 2*heard > all
}

// caughtUpToVote reports whether a learner is running and does its job.
func (m *machine) caughtUpToVote(n Node) bool {
	hb, ok := m.latest(n.ID)
	switch {
	case m.is(VotesAtOnce):
		return true
	case !ok || n.Leaving && n.ID != m.cluster.Primary.Node: // a primary stays until a switchover
		return false
	case n.Witness:
		return true
	case n.Reader || m.cluster.SameZoneSpare(n.ID): // never synchronous
		return hb.Member.Incarnation != 0 && hb.Healthy && !hb.NotStreaming && hb.Timeline == m.cluster.Timeline
	}
	return m.cluster.InS(hb.Member) || m.cluster.Primary == hb.Member
}

// voting reports whether a node's voter is running.
func (m *machine) voting(n Node) bool {
	hb, ok := m.latest(n.ID)
	return ok && n.Voter != 0 && hb.Voter == n.Voter
}

// mayAddVote reports whether one more voter leaves the cluster as available as it is. With one
// of three voters dead, a fourth would be needed for every majority and add no tolerance.
func (m *machine) mayAddVote() bool {
	voters, live, ready := 0, 0, 0
	for _, n := range m.cluster.Nodes {
		switch {
		case n.Voter == 0 && m.caughtUpToVote(n):
			ready++
		case m.voting(n):
			voters, live = voters+1, live+1
		case n.Voter != 0:
			voters++
		}
	}
	return live == voters || 2*live > voters+1 || ready > 1 || m.is(VotesAtOnce)
}

// joinVoter admits a new voter id for a node of the cluster: the cluster state
// first, then the set of voters.
func (m *machine) joinVoter(from NodeID, j JoinVoter) {
	n, ok := m.cluster.Node(from)
	if ok && n.Voter == j.Voter { // it counts already, and without it there may be no majority to read that from
		m.emit(Send{To: from, Message: Remember{Voter: j.Voter}})
		return
	}
	if !m.leader || !m.ready || !ok || m.prop.id != 0 || n.Voter == 0 && (!m.caughtUpToVote(n) || !m.mayAddVote()) {
		return
	}
	next := m.cluster
	next.Nodes = slices.Clone(m.cluster.Nodes)
	for i := range next.Nodes {
		if next.Nodes[i].ID == from {
			next.Nodes[i].Voter = j.Voter
		}
	}
	m.mark(MarkVoterJoin)
	m.propose(propAdmin, next, "add a Raft voter for "+string(from))
}

// voters compares the committed set of voters to the cluster state's, one change at a time.
func (m *machine) voters(ids []uint64) {
	if !m.leader {
		return
	}
	m.voter.inRaft = ids
	if !m.ready || m.now < m.voter.replAt {
		return
	}
	for _, id := range ids {
		if !slices.ContainsFunc(m.cluster.Nodes, func(n Node) bool { return n.Voter == id }) && !m.majorityNeeds(id, ids) {
			m.voter.replAt = m.now + m.cfg.Timing.Heartbeat
			m.emit(ReplaceVoter{Old: id})
			return
		}
	}
	for _, n := range m.cluster.Nodes { // a voter that never started would only enlarge the majority
		if !slices.Contains(ids, n.Voter) && m.voting(n) {
			m.voter.replAt = m.now + m.cfg.Timing.Heartbeat
			m.emit(ReplaceVoter{Node: n.ID, New: n.Voter})
			return
		}
	}
}

// majorityNeeds reports whether a voter is running and the others have no running majority
// without it. Raft could not undo its removal then.
func (m *machine) majorityNeeds(id uint64, ids []uint64) bool {
	running := func(v uint64) bool {
		return v == m.voter.id || slices.ContainsFunc(m.cfg.Peers, func(p NodeID) bool {
			hb, ok := m.latest(p)
			return ok && hb.Voter == v
		})
	}
	others := 0
	for _, v := range ids {
		if v != id && running(v) {
			others++
		}
	}
	return running(id) && 2*others <= len(ids)-1 && !m.is(LeavesAnyway)
}
