package cluster

import "slices"

// This file ends the sessions on a standby whose load holds up a failover. Agents that wait seconds
// for a CPU cannot keep a Raft leader among them, and a promotion would end those sessions anyway.

// shedStep rejects clients until the primary is heard or replaced, or the overload is forgotten.
// The next Follow admits them again.
func (m *machine) shedStep() {
	primary := m.peer(m.cluster.Primary.Node)
	if primary == nil || m.alive(primary.id) || !m.overloaded() || !m.pg.Running {
		m.overload.shedding = false
		return
	}
	overdue := m.now-primary.heardAt > m.cfg.Timing.SelfFence
	competes := m.overload.load.CPUBound() && m.voter.id != 0
	if m.overload.shedding || !overdue || !competes || m.op.id != 0 || !m.failoverAwaitsOnlyTime() {
		return
	}
	m.overload.shedding, m.follow.epoch = true, 0
	m.emit(RejectClients{ForFailover: true})
}

// failoverAwaitsOnlyTime reports whether enough members for a failover are alive, and all miss the primary.
func (m *machine) failoverAwaitsOnlyTime() bool {
	primary, _ := m.cluster.Node(m.cluster.Primary.Node)
	if m.cluster.Paused || primary.Fenced || len(m.cluster.S) == 0 {
		return false
	}
	missesPrimary := func(b Blocked) bool { return b.Node == primary.ID && b.Silent }
	for _, p := range m.peers {
		if m.alive(p.id) && !slices.ContainsFunc(p.hb.Blocked, missesPrimary) {
			return false
		}
	}
	voters, alive, _ := m.countVoters()
	return 2*alive > voters && m.reachesQuorum(m.alive)
}
