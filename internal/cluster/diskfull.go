package cluster

import "slices"

// Space says how much room a member has for its data and WAL. Agents before 1.1 always report SpaceAmple.
type Space uint8

// The levels, from the most room to the least.
const (
	SpaceAmple   Space = iota
	SpaceLow           // it keeps as little WAL as it can, and is no refuge for a full primary
	SpaceReserve       // only its reserve is left
)

// SpaceView is what the other members' disks mean for this one.
type SpaceView struct {
	// Level is the one to act on. A primary takes on that of the standbys that it cannot do without.
	Level Space
	Of    NodeID // whose disk has that level
	// Needed is the lowest end of WAL among the other synchronous standbys. It is 0 if one is unknown.
	Needed LSN
}

func (m *machine) spaceView() SpaceView {
	v := SpaceView{Level: m.pg.Space, Of: m.cfg.Self, Needed: m.pg.End}
	worst, usable := v, 0
	for _, member := range m.cluster.S {
		p := m.peer(member.Node)
		if p == nil || member == m.cluster.Primary {
			continue
		}
		v.Needed = min(v.Needed, p.hb.End)
		if !m.fresh(p.id) {
			continue
		}
		if p.hb.Space != SpaceReserve {
			usable++
		}
		if p.hb.Space > worst.Level {
			worst.Level, worst.Of = p.hb.Space, p.id
		}
	}
	fillTogether := m.pg.Space != SpaceAmple
	needsThem := m.cluster.Mode == Required && usable < m.cluster.K
	if m.cluster.Primary == m.self() && (fillTogether || needsThem) {
		v.Level, v.Of = worst.Level, worst.Of
	}
	return v
}

// yieldsForSpace reports whether this primary should be replaced because a disk is full. The write
// probe does not notice that while the WAL has space. The delay lets a failed query release its
// temporary files, and a checkpoint remove WAL.
func (m *machine) yieldsForSpace() bool {
	grace := m.cfg.Timing.Grace
	patience := 10 * grace
	if !m.pg.Headroom {
		patience = 3 * grace
	}
	full := m.pg.DiskFull && m.now-m.spaceAt > 3*grace
	refuses := m.pg.Space == SpaceReserve && m.now-m.aboveReserveAt > patience
	return (full || refuses) && m.cluster.Primary == m.self() && m.successorHasSpace()
}

// successorHasSpace reports whether a standby could take over and then accept writes.
func (m *machine) successorHasSpace() bool {
	candidate, usable := false, 0
	for _, p := range m.peers {
		if m.fresh(p.id) && m.cluster.InS(p.hb.Member) && p.hb.Healthy && p.hb.Disk && p.hb.Space != SpaceReserve {
			usable++
			candidate = candidate || p.hb.Qualified && p.hb.Space == SpaceAmple
		}
	}
	return candidate && (m.cluster.Mode != Required || usable > m.cluster.K)
}

// everyDiskIsFull reports whether the primary and each synchronous standby say so. A primary that
// crashes then is restarted in place, because a promotion needs more space than that.
func (m *machine) everyDiskIsFull() bool {
	hasSpace := func(x Member) bool {
		if x.Node == m.cfg.Self {
			return !m.pg.DiskFull
		}
		return !m.fresh(x.Node) || !m.peer(x.Node).hb.DiskFull
	}
	return !hasSpace(m.cluster.Primary) && !slices.ContainsFunc(m.cluster.S, hasSpace)
}

// standsAside reports whether this standby must stay down because its disk has no space at all.
// Postgres would answer logins with an error, at which libpq gives up on the other hosts too.
// It stays up if commits need it, or if the primary has no space either.
func (m *machine) standsAside() bool {
	if !m.noSpace || !m.fresh(m.cluster.Primary.Node) {
		return m.noSpace && !m.pg.Running && !m.cluster.InS(m.self())
	}
	if m.pg.Running && m.now-m.spaceAt <= m.cfg.Timing.Grace {
		return false // members often fill up together, and their heartbeats have yet to say so
	}
	others := 0
	for _, p := range m.peers {
		if m.fresh(p.id) && m.cluster.InS(p.hb.Member) && p.id != m.cluster.Primary.Node && p.hb.Healthy && p.hb.Disk {
			others++
		}
	}
	needed := others < max(m.cluster.K, 1) && (m.cluster.InS(m.self()) || m.cluster.Mode == Required)
	return !needed && m.peer(m.cluster.Primary.Node).hb.Disk
}

// WritesFail says why clients cannot write although access is open, or returns "".
func (p Postgres) WritesFail() string {
	switch {
	case p.NoXIDs:
		return "Postgres has run out of transaction IDs"
	case p.NoSpace:
		return "its disk is full"
	}
	return ""
}
