package cluster

import (
	"fmt"
	"slices"
)

// This file carries out what people ask for.

func (m *machine) answer(id uint64, ok bool, text string) {
	if id != 0 {
		m.emit(Answer{ID: id, OK: ok, Text: text})
	}
}

// command takes a person's request, here or forwarded.
func (m *machine) command(c Command) {
	switch c.Kind {
	case Switchover, Restart:
		switch {
		case m.lead.phase != leadOff:
			m.startHand(c)
		case m.known && m.cluster.Primary.Node != m.cfg.Self && !c.Forwarded:
			c.Forwarded = true
			m.emit(Send{To: m.cluster.Primary.Node, Message: Ask{c}})
		default:
			m.answer(c.ID, false, "the cluster has no primary")
		}
	case Drain:
		m.drain(c)
	case FailoverAllowDataLoss:
		m.failover(c)
	default:
		m.orders = append(slices.Clip(m.orders), c)
	}
}

// orderStep writes requests to the cluster state, one by one. They carry S and k
// along unchanged.
func (m *machine) orderStep() {
	if m.prop.id != 0 || !m.known || !m.cluster.Electing() && m.tellRebuilt() {
		return
	}
	i := m.nextOrder()
	if i < 0 {
		return
	}
	c := m.orders[i]
	m.orders = slices.Delete(slices.Clone(m.orders), i, i+1)
	next, why := m.ordered(c)
	if why != "" {
		m.answer(c.ID, false, why)
		return
	}
	text := "admin command"
	if c.Kind == rebuildSelf {
		text = "schedule a rebuild of this standby"
	}
	if m.propose(propAdmin, next, text) {
		m.prop.cmd = c
	}
}

// nextOrder is the place of the request to be written next, -1 if none may be
// now. An election may be waiting for the very node that a person has fenced:
// what gives the cluster more to choose from is not kept waiting for its end.
func (m *machine) nextOrder() int {
	return slices.IndexFunc(m.orders, func(c Command) bool {
		return !m.cluster.Electing() || c.Kind == Unfence || c.Kind == Resume
	})
}

// tellRebuilt takes the wish for a rebuild out of the cluster state once it is met.
func (m *machine) tellRebuilt() bool {
	i := slices.IndexFunc(m.cluster.Nodes, func(n Node) bool { return n.ID == m.cfg.Self })
	if i < 0 || m.cfg.Witness {
		return false
	}
	n := m.cluster.Nodes[i]
	streams := m.follow.epoch == m.cluster.Epoch && m.pg.Upstream != ""
	done := n.Reinit && m.rebuilt || n.Rebuild && streams && m.wantsRebuild() == rebuildNone
	if !n.Reinit {
		m.rebuilt = false
	}
	if !done {
		return false
	}
	next := m.cluster
	next.Nodes = slices.Clone(m.cluster.Nodes)
	next.Nodes[i].Reinit, next.Nodes[i].Rebuild = n.Reinit && !m.rebuilt, false
	return m.propose(propAdmin, next, "mark the data directory of "+string(m.cfg.Self)+" as healthy")
}

func (m *machine) ordered(c Command) (next ClusterState, why string) {
	next = m.cluster
	next.Nodes = slices.Clone(m.cluster.Nodes)
	i := slices.IndexFunc(next.Nodes, func(n Node) bool { return n.ID == c.Node })
	primary := m.cluster.Primary.Node == c.Node
	switch c.Kind {
	case Pause, Resume:
		next.Paused = c.Kind == Pause
		return next, ""
	case rebuildSelf, Fence, Unfence, Reinit:
	default:
		return next, "unknown command: run the same version of holdfast as the agent"
	}
	if i < 0 {
		return next, string(c.Node) + " is not a member"
	}
	if why := m.cluster.Frozen(); why != "" && c.Kind != rebuildSelf {
		return next, why
	}
	switch c.Kind {
	case rebuildSelf:
		next.Nodes[i].Rebuild = true
	case Fence, Unfence:
		next.Nodes[i].Fenced = c.Kind == Fence
	case Reinit:
		if primary {
			return next, string(c.Node) + " is the primary: switch over first"
		}
		if m.cluster.Mode == Required && m.neededForK(c.Node) {
			return next, string(c.Node) + " is needed to acknowledge commits in mode required: another standby must become synchronous first"
		}
		if why := m.reinitRisk(c.Node); why != "" {
			return next, why
		}
		next.Nodes[i].Reinit = true
	}
	return next, ""
}

// finishLeaving strikes off a node that is to go and is no longer in S; its voter
// follows. The raft leader does it: S and k stay as they are.
func (m *machine) finishLeaving() {
	i := slices.IndexFunc(m.cluster.Nodes, func(n Node) bool {
		return n.Leaving && n.ID != m.cluster.Primary.Node &&
			!slices.ContainsFunc(m.cluster.S, func(x Member) bool { return x.Node == n.ID })
	})
	if i < 0 || !m.voteWithout(m.cluster.Nodes[i].ID) {
		return
	}
	next := m.cluster
	next.Nodes = slices.Delete(slices.Clone(m.cluster.Nodes), i, i+1)
	m.mark(MarkLeft)
	m.propose(propAdmin, next, string(m.cluster.Nodes[i].ID)+" has left")
}

// voteWithout says whether the voters that take part are a majority without a node's.
// Others may be coming back blank: they are admitted first, which needs his vote.
func (m *machine) voteWithout(id NodeID) bool {
	all, here := 0, 0
	for _, n := range m.cluster.Nodes {
		if n.ID == id || n.Voter == 0 {
			continue
		}
		all++
		if n.ID == m.cfg.Self || m.fresh(n.ID) && m.peer(n.ID).hb.Voter == n.Voter {
			here++
		}
	}
	return 2*here > all || m.is(LeavesAnyway)
}

// neededForK says whether S without the node could not confirm a commit.
func (m *machine) neededForK(id NodeID) bool {
	rest := without(m.cluster.S, func(x Member) bool { return x.Node == id })
	return len(rest) < len(m.cluster.S) && len(rest) < m.cluster.K
}

// adminProposed answers a command. One that met a newer cluster state is decided again on that state.
func (m *machine) adminProposed(done pending, o Outcome) {
	id := done.cmd.ID
	switch o {
	case Committed:
		m.answer(id, true, "done")
	case Conflict:
		if id != 0 && m.cluster.Version > done.p.Expect {
			m.orders = slices.Concat([]Command{done.cmd}, m.orders)
			return
		}
		m.answer(id, false, "the cluster state changed concurrently: check `holdfast status` and try again")
	case Unknown:
		if id != 0 {
			m.emit(Answer{ID: id, Unknown: true, Text: "outcome unknown: check `holdfast status`"})
		}
	}
}

const estimateExpired = "the cluster has changed since the loss was estimated: check `holdfast status`, and run the command again if it is still needed"

// failover by a person, with fewer recruits than safety asks for: first what it
// may cost, then, with that given back, the election.
func (m *machine) failover(c Command) {
	if !m.leader || !m.ready {
		for _, p := range m.cfg.Peers {
			if !c.Forwarded && m.fresh(p) {
				fw := c
				fw.Forwarded = true // only a leader acts on it
				m.emit(Send{To: p, Message: Ask{fw}})
			}
		}
		return
	}
	if c.Confirm == nil {
		m.announce(c)
		return
	}
	if m.movedOn(*c.Confirm) {
		m.answer(c.ID, false, estimateExpired)
		return
	}
	m.elect.force, m.elect.forceCmd = c.Confirm, c.ID
	m.elect.forceFor = m.cluster.Epoch
	if !m.cluster.Electing() {
		m.elect.forceFor++
		m.elect.nextAt = 0
	}
}

// beginForced starts the election that a person has confirmed. The consent expires if another
// write gets there first, such as that of a primary which has returned.
func (m *machine) beginForced() {
	shown := m.elect.force.Version
	if shown != 0 && shown != m.cluster.Version && !m.is(ForceOutlivesChange) {
		m.answer(m.elect.forceCmd, false, estimateExpired)
		m.elect.force = nil
		return
	}
	m.raiseEpoch("forced failover")
}

// movedOn reports whether the cluster has worked since a was shown.
func (m *machine) movedOn(a Announcement) bool {
	now := sighting(m.seen, a.Known.Member)
	return a.Version != m.cluster.Version || now.Timeline > a.Known.Timeline || now.Timeline == a.Known.Timeline && now.LSN > a.Known.LSN
}

// prospect is a member that a forced failover could promote.
type prospect struct {
	node  NodeID
	local Point // the end of its WAL
	offer ArchiveOffer
}

// beats prefers the most WAL after a replay, and then a replay that is known to be complete.
func (p prospect) beats(o prospect) bool {
	mine, theirs := p.offer.Kept(p.local, false), o.offer.Kept(o.local, false)
	return o.node == "" || theirs.before(mine) || theirs == mine && p.offer.Problem == "" && o.offer.Problem != ""
}

func (m *machine) bestProspect(c Command) (best prospect) {
	consider := func(id NodeID, s Sighting, fit bool) {
		if s.Member.Incarnation == 0 || id == m.cluster.Primary.Node || !fit || !m.fresh(id) || c.Node != "" && c.Node != id {
			return
		}
		p := prospect{id, Point{Timeline: s.Timeline, End: s.LSN}, m.offerOf(c, s.Member)}
		if p.beats(best) {
			best = p
		}
	}
	for _, p := range m.peers {
		consider(p.id, Sighting{p.hb.Member, p.hb.Timeline, p.hb.End}, p.hb.Qualified)
	}
	consider(m.cfg.Self, m.ownSighting(), m.qualified())
	return best
}

// announce says what a forced failover would keep, from what is known now.
func (m *machine) announce(c Command) {
	best := m.bestProspect(c)
	if best.node == "" {
		m.answer(c.ID, false, "no promotable node is reachable")
		return
	}
	if err := best.offer.Check(c.AllowUnreplayed); err != nil {
		m.answer(c.ID, false, err.Error())
		return
	}
	kept := best.offer.Kept(best.local, c.AllowUnreplayed)
	a := Announcement{Candidate: best.node, Timeline: kept.Timeline, LSN: kept.End, Version: m.cluster.Version, Archive: ArchiveSkipped}
	if best.offer.WorthTrying() {
		a.Archive = ArchiveReplayed
	}
	for _, s := range m.seen {
		later := a.Known.Timeline < s.Timeline || a.Known.Timeline == s.Timeline && a.Known.LSN < s.LSN
		if later && !m.fresh(s.Member.Node) {
			a.Known = s
		}
	}
	m.mark(MarkAnnounce)
	text := fmt.Sprintf("%s would become primary. Everything written after %s on timeline %d may be lost.", a.Candidate, a.LSN.Text(), a.Timeline)
	text += best.offer.Describe(c.AllowUnreplayed)
	if a.Known.Member.Node != "" {
		text += fmt.Sprintf(" Unreachable node %s was last seen at %s on timeline %d and may have later WAL.",
			a.Known.Member.Node, a.Known.LSN.Text(), a.Known.Timeline)
	}
	if len(m.cluster.S) == 0 {
		text += fmt.Sprintf(" Replication has been asynchronous since %s.", m.cluster.Degraded.LSN.Text())
	}
	m.emit(Answer{ID: c.ID, OK: true, Text: text, Announcement: &a})
}
