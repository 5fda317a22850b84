package cluster

import "slices"

// unallocated reports whether a sighting is on a timeline that the cluster never allocated, as
// after pg_promote() on a standby. Nothing was acknowledged there, so rewinding it loses no WAL.
// A node that may have missed an election cannot tell, and keeps the sighting.
func (m *machine) unallocated(s Sighting) bool {
	current := m.heard <= m.cluster.Named || m.heard <= m.cluster.Epoch && m.version <= m.cluster.Version
	return m.known && current && s.Timeline > max(m.cluster.LastTimeline, m.cluster.Timeline)
}

// forgetUnallocated drops such sightings once the cluster state is known.
func (m *machine) forgetUnallocated() {
	if slices.ContainsFunc(m.seen, m.unallocated) {
		m.seen = slices.DeleteFunc(slices.Clone(m.seen), m.unallocated)
	}
}
