package cluster

import "slices"

// With ClusterState.CrossZone, at most k-1 members of S share the primary's zone. Any k
// acknowledgements then include one from another zone, and n-k+1 members survive the loss of
// the primary's zone. This file only chooses members; sync.go changes S in the usual order.

// SpansZones reports whether CrossZone is on and the promotable members are in several zones.
func (r ClusterState) SpansZones() bool {
	if !r.CrossZone {
		return false
	}
	zone := r.zoneOf(r.Primary.Node)
	return slices.ContainsFunc(r.Nodes, func(n Node) bool { return !n.Witness && !n.Reader && n.Zone != zone })
}

// CommitsLeaveZone reports whether commits wait for a standby outside the primary's zone.
func (r ClusterState) CommitsLeaveZone() bool { return len(r.outside(r.Primary.Node, r.S)) > 0 }

// SameZoneSpare reports whether a standby is left out of S because it shares the primary's zone.
func (r ClusterState) SameZoneSpare(id NodeID) bool {
	if !r.CommitsLeaveZone() {
		return false
	}
	n, known := r.Node(id)
	return known && !n.Witness && !n.Reader && id != r.Primary.Node && n.Zone == r.zoneOf(r.Primary.Node) &&
		!slices.ContainsFunc(r.S, func(x Member) bool { return x.Node == id })
}

func (r ClusterState) zoneOf(id NodeID) string {
	n, _ := r.Node(id)
	return n.Zone
}

// outside returns the members of s that are not in the zone of id; none if CrossZone is off.
func (r ClusterState) outside(id NodeID, s []Member) []Member {
	if !r.CrossZone {
		return nil
	}
	zone := r.zoneOf(id)
	return without(s, func(x Member) bool { return r.zoneOf(x.Node) == zone })
}

func (r ClusterState) inOneZone(s []Member) bool {
	return len(s) == 0 || len(r.outside(s[0].Node, s)) == 0
}

func (m *machine) remote(s []Member) []Member { return m.cluster.outside(m.cfg.Self, s) }

// neighbours returns the standbys of s in this node's zone.
func (m *machine) neighbours(s []Member) []Member {
	remote := m.remote(s)
	return without(s, func(x Member) bool { return x == m.self() || slices.Contains(remote, x) })
}

// keepNeighbours returns s with at most n standbys from this node's zone.
func (m *machine) keepNeighbours(s []Member, n int) []Member {
	near := m.neighbours(s)
	return without(s, func(x Member) bool { return slices.Index(near, x) >= n })
}

// ssnFor returns the SSN for s and k. S can briefly have too many of our neighbours, as after
// a promotion or around a change of k. The SSN leaves them out at once, which is always safe.
func (m *machine) ssnFor(s []Member, k int) SSN {
	if len(m.remote(s)) > 0 {
		s = m.keepNeighbours(s, k-1)
	}
	return SSN{K: k, Names: m.others(s)}
}

// neighbourQuota is how many standbys of this zone belong in S: one more if k is to be raised.
func (m *machine) neighbourQuota() int {
	if m.cluster.K < m.cluster.WantK && m.okay(m.remote(m.cluster.S)) > 0 {
		return m.cluster.K
	}
	return m.cluster.K - 1
}

// withoutZoneSurplus drops the neighbours beyond the quota, if the rest can acknowledge commits.
func (m *machine) withoutZoneSurplus(s []Member) []Member {
	if m.okay(m.remote(s)) == 0 || m.ownZoneSuffices() {
		return s
	}
	near, quota := m.neighbours(s), m.neighbourQuota()
	if len(near) <= quota {
		return s
	}
	working := without(s, func(x Member) bool { return slices.Contains(near, x) && !m.link(x).ok })
	if rest := m.keepNeighbours(working, quota); m.enough(rest) {
		return rest
	}
	return s
}

// enough reports whether S may shrink to s.
func (m *machine) enough(s []Member) bool {
	return m.okay(s) >= m.cluster.K && (m.okay(m.remote(s)) > 0 || m.ownZoneSuffices())
}

// admissible reports whether a steadily streaming standby should enter S now.
func (m *machine) admissible(l link) bool {
	switch {
	case !m.cluster.SpansZones() || m.cluster.zoneOf(l.member.Node) != m.cluster.zoneOf(m.cfg.Self):
		return m.caughtUp(l)
	case m.ownZoneSuffices():
		return m.caughtUp(l) || m.okay(m.neighbours(m.cluster.S)) < m.cluster.K // better than degrading
	}
	return m.caughtUp(l) && m.okay(m.neighbours(m.cluster.S)) < m.neighbourQuota()
}

// ownZoneSuffices reports whether standbys in this zone may acknowledge commits by themselves.
// Mode preferred allows it where it would otherwise degrade to asynchronous.
func (m *machine) ownZoneSuffices() bool {
	if !m.cluster.SpansZones() {
		return true
	}
	remote, promoted := m.remote(m.cluster.S), m.cluster.InS(m.self())
	if len(remote) == 0 && !promoted {
		return true // they already do
	}
	remote = without(remote, m.wantedOut)
	switch {
	case m.cluster.Mode == Required || m.okay(remote) > 0:
		return false
	case len(remote) == 0 && !promoted:
		return true
	case m.cluster.Paused:
		return false
	case promoted && !m.otherZoneResponds():
		return true
	}
	wait := m.cfg.Timing.Degrade
	return m.now-m.lead.upAt >= wait && !slices.ContainsFunc(remote, func(x Member) bool {
		l := m.link(x)
		return m.now-l.since < wait || m.advancing(l, wait)
	})
}

func (m *machine) otherZoneResponds() bool {
	return m.now < m.cfg.Timing.Suspect || slices.ContainsFunc(m.cluster.Nodes, func(n Node) bool {
		return !n.Witness && !n.Reader && !n.Fenced && n.Zone != m.cluster.zoneOf(m.cfg.Self) && m.fresh(n.ID)
	})
}

// spareStandbys returns the running standbys that only their zone keeps out of S.
// The next primary may need them.
func (m *machine) spareStandbys() (spares []Member) {
	if !m.cluster.CrossZone {
		return nil
	}
	for _, n := range m.cluster.Nodes {
		if !m.cluster.SameZoneSpare(n.ID) {
			continue
		}
		if hb, alive := m.latest(n.ID); alive && hb.Healthy && hb.Qualified && !n.Leaving {
			spares = append(spares, hb.Member)
		}
	}
	return spares
}

// neededAfterElection reports whether id is a spare standby without which the winner would
// have too few standbys, or none in another zone.
func (m *machine) neededAfterElection(id NodeID) bool {
	return slices.ContainsFunc(m.spareStandbys(), func(x Member) bool { return x.Node == id }) &&
		(len(m.cluster.S) <= m.cluster.K || m.cluster.inOneZone(m.cluster.S))
}

// coverSpares has the winner first fetch the WAL that a needed spare has beyond it. Being closer
// to the old primary, a spare is often ahead, and writes would otherwise wait for its rewind.
// That WAL was never acknowledged, so the election goes on without it after a short time.
func (m *machine) coverSpares(c choice) (_ choice, wait bool) {
	elapsed := m.now - m.elect.since
	if c.verdict != name || c.adopted != 0 || m.elect.hint != "" || elapsed > m.cfg.Timing.Veto {
		return c, false
	}
	for _, spare := range m.spareStandbys() {
		if !m.neededAfterElection(spare.Node) {
			continue
		}
		i := slices.IndexFunc(m.elect.reports, func(r Report) bool { return r.Member == spare })
		if i < 0 {
			wait = elapsed < m.cfg.Timing.Retry
			continue
		}
		r := m.elect.reports[i]
		pos, common, diverged := r.locate(m.cluster.Chain)
		if !diverged && common == len(c.chain) && r.Replayable >= r.End && pos.LSN > max(c.fork, c.until) {
			c.verdict, c.holder, c.until = catchUp, spare.Node, pos.LSN
		}
	}
	return c, wait
}
