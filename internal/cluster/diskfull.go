package cluster

import "slices"

// yieldsForSpace reports whether this primary should be replaced because a disk is full. The write
// probe does not notice that while the WAL has space. The delay lets a failed query release its
// temporary files, and without a standby that has space a failover would gain nothing.
func (m *machine) yieldsForSpace() bool {
	if !m.pg.DiskFull || m.now-m.spaceAt <= 3*m.cfg.Timing.Grace || m.cluster.Primary != m.self() {
		return false
	}
	return slices.ContainsFunc(m.peers, func(p peer) bool {
		return m.fresh(p.id) && m.cluster.InS(p.hb.Member) && p.hb.Healthy && p.hb.Qualified && p.hb.Disk
	})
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
