package cluster

import "slices"

// A standby is self-promoted after pg_promote() or `pg_ctl promote`. It has replayed all that it
// received and begun a timeline on which nothing is acknowledged. Postgres chose the number, so
// another node may have a timeline with the same number and fork, but other records. Such a node
// therefore stands for the WAL before its fork only. It is elected if no other node can be.

// trustedBranches counts the local timelines that are certainly what their numbers say.
func (m *machine) trustedBranches() int {
	all, chain := len(m.pg.History), m.cluster.Chain
	if all < 2 || m.is(SelfPromotionTrusted) {
		return all
	}
	_, common, _ := Locate(chain, m.pg.History, m.pg.End)
	elected := m.cluster.Primary == m.self()
	trusted := all
	if m.pg.SelfPromoted && (!elected || common < all) { // the elected node owns its timeline, whoever promoted it
		trusted--
	}
	// A node that recloneDoubtful has marked can vouch for an adopted timeline only by one that the
	// cluster began on it.
	if n, _ := m.cluster.Node(m.cfg.Self); n.Reinit && !elected {
		for i := min(common, trusted) - 1; i > 0 && chain[i].Adopted; i-- {
			trusted = i
		}
	}
	return trusted
}

func (m *machine) selfPromoted() bool { return m.trustedBranches() < len(m.pg.History) }

// shownWAL is the local WAL up to the end of the first timeline that is not trusted.
func (m *machine) shownWAL() Report {
	r := Report{History: m.pg.History, End: m.pg.End, SelfPromoted: m.selfPromoted()}
	if next := m.trustedBranches() + 1; next < len(r.History) {
		r.History, r.End = r.History[:next], r.History[next].Fork
	}
	return r
}

// receivedWAL returns a history and its end without the timeline of a self-promotion.
func receivedWAL(h []Branch, end LSN, selfPromoted bool) ([]Branch, LSN) {
	if last := len(h) - 1; selfPromoted && last > 0 {
		return h[:last], h[last].Fork
	}
	return h, end
}

// locate is Locate for a report.
func (r Report) locate(chain []Branch) (pos Position, common int, diverged bool) {
	h, end := receivedWAL(r.History, r.End, r.SelfPromoted)
	pos, common, diverged = Locate(chain, h, end)
	return pos, common, diverged || r.SelfPromoted
}

// locateSelf places the local WAL on the cluster's history.
func (m *machine) locateSelf() (pos Position, common int, diverged bool) {
	return m.shownWAL().locate(m.cluster.Chain)
}

// ownSighting is the position that this node shows to the others.
func (m *machine) ownSighting() Sighting {
	r := m.shownWAL()
	h, end := receivedWAL(r.History, r.End, r.SelfPromoted)
	return Sighting{m.self(), lastTimeline(h), end}
}

// selfPromotedTimeline returns the number that a self-promotion took, or 0.
func (m *machine) selfPromotedTimeline() Timeline {
	if !m.selfPromoted() {
		return 0
	}
	return lastTimeline(m.shownWAL().History)
}

// timelineClashes reports whether the cluster's history has another timeline with the number that
// a self-promotion took here. pg_rewind would take the two for the same.
func (m *machine) timelineClashes() bool {
	return hasTimeline(m.cluster.Chain, m.selfPromotedTimeline())
}

func hasTimeline(h []Branch, t Timeline) bool {
	return slices.ContainsFunc(h, func(b Branch) bool { return b.Timeline == t })
}

// chooseSelfPromoted elects a self-promoted member of S that received all WAL up to top. Its
// timeline joins the cluster's history, and it is promoted again at the end of that timeline.
func (m *machine) chooseSelfPromoted(c choice, chain []Branch, members []holder, top Position) (choice, bool) {
	var best holder
	for _, h := range members {
		if !h.SelfPromoted || h.lost || !h.Qualified || h.Replayable < h.End || h.pos.Less(top) && !m.is(SelfPromotedBehind) {
			continue
		}
		own := h.History[len(h.History)-1]
		if h.common != len(h.History)-1 || h.pos.LSN != own.Fork {
			continue // it had diverged before
		}
		if best.Member.Node == "" || better(h, best, "") {
			best = h
		}
	}
	if best.Member.Node == "" {
		return c, false
	}
	own := best.History[len(best.History)-1]
	c.verdict, c.member, c.fork, c.adopted = name, best.Member, best.End, own.Timeline
	c.chain = append(slices.Clone(chain[:best.common]), Branch{Epoch: best.pos.Epoch, Timeline: own.Timeline, Fork: own.Fork, Adopted: true})
	return c, true
}

// mayHoldUnknowingly reports whether id may have a timeline numbered t without knowing that it
// differs from the one about to be adopted. Without a report, that is so for every number that
// the cluster has allocated.
func (m *machine) mayHoldUnknowingly(id NodeID, t Timeline) bool {
	i := slices.IndexFunc(m.elect.reports, func(r Report) bool { return r.Member.Node == id })
	if i < 0 {
		return t <= max(m.cluster.LastTimeline, m.cluster.Timeline)
	}
	r := m.elect.reports[i]
	h, _ := receivedWAL(r.History, r.End, r.SelfPromoted)
	return hasTimeline(h, t)
}

// recloneDoubtful returns the nodes with a reclone scheduled for each that may hold another
// timeline numbered t.
func (m *machine) recloneDoubtful(t Timeline) []Node {
	nodes := slices.Clone(m.cluster.Nodes)
	for i, n := range nodes {
		nodes[i].Reinit = n.Reinit || !n.Witness && m.mayHoldUnknowingly(n.ID, t)
	}
	return nodes
}
