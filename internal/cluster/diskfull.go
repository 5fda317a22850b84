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
