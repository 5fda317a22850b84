package cluster

// A node that is about to shut down asks in its heartbeats to leave the synchronous standbys.
// The primary removes it by the usual steps, but without waiting for a timeout. The request is
// not stored and expires, so an abandoned shutdown needs no cleanup.

func (m *machine) drain(c Command) {
	m.drainUntil = m.now + 2*m.cfg.Timing.Handover
	m.sendHeartbeats() // the agent may be stopped before its next tick
	m.answer(c.ID, true, "done")
}

// draining reports whether to honour such a request. A primary that is still starting may need
// the standby's acknowledgement.
func (m *machine) draining(x Member) bool {
	p := m.peer(x.Node)
	return p != nil && p.hb.Draining && m.fresh(x.Node) && m.lead.phase == leadOpen && !m.cluster.Paused
}
