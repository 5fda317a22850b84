package cluster

import "github.com/holdfast-db/holdfast/internal/alarm"

// This file is about the local instance: who may have it run, and as what.

// done takes the answer to an effect.
func (m *machine) done(e Done) {
	if e.ID == 0 {
		return
	}
	if e.Postgres != nil {
		m.observe(*e.Postgres)
	}
	switch e.ID {
	case m.op.id:
		kind := m.op.kind
		m.op = operation{}
		m.opDone(kind, e)
	case m.rec.id:
		m.rec.id = 0
		m.recruitDone(e)
	case m.lead.rowID:
		if e.OK && m.lead.phase == leadRow {
			m.lead.row, m.lead.phase, m.lead.upAt = e.LSN, leadConfirm, m.now
		} else if m.lead.phase == leadRow {
			m.lead.rowID, m.lead.retryAt = 0, m.now+m.cfg.Timing.Heartbeat/4
		}
	case m.sync.ssnID:
		if e.OK {
			m.ssnInForce(e.ID)
		}
	case m.sync.id:
		m.syncDone(e)
	}
}

func (m *machine) opDone(kind opKind, e Done) {
	switch kind {
	case opStart, opPromote:
		m.leadStarted(kind, e)
	case opCommitRecovery:
		m.disk.Recovering = !e.OK
		if e.OK && m.lead.phase == leadUp {
			m.lead.phase = leadSettle // which lifts the block on commits
		}
	case opShutdown:
		m.shutdownDone(e)
	case opCarryForward:
		m.lead.carried = e.OK
		if !e.OK {
			m.lead.retryAt = m.now + m.cfg.Timing.Retry
		}
	case opFollow:
		if !e.OK {
			m.follow.epoch, m.follow.retryAt = 0, m.now+m.cfg.Timing.Heartbeat
		}
	case opRewind:
		m.follow.rewinds++
		if e.OK {
			m.follow.rewinds = 0
		} else {
			m.follow.later(m.now+m.cfg.Timing.Retry, m.cluster.Epoch)
		}
		m.follow.epoch = 0
	case opReclone:
		m.follow.epoch = 0
		m.follow.clones++
		if !e.OK {
			m.follow.later(m.now+min(m.cfg.Timing.Heartbeat<<min(m.follow.clones-1, 8), 8*m.cfg.Timing.Retry), m.cluster.Epoch)
		} else {
			m.follow.rewinds, m.follow.clones = 0, 0
			n, _ := m.cluster.Node(m.cfg.Self)
			m.rebuilt = n.Reinit
		}
	case opFetch:
		if m.rec.stage == recFetch { // otherwise the election is over
			m.rec.fetchFailure = e.Why
			m.recruitEnter(recInspect)
		}
	}
}

// begin starts an operation on the instance, if none is under way.
func (m *machine) begin(kind opKind) uint64 {
	if m.op.id != 0 {
		return 0
	}
	m.op = operation{id: m.id(), kind: kind, at: m.now}
	return m.op.id
}

// stop stops Postgres. An immediate stop does not wait for what is under way.
func (m *machine) stop(immediate bool) {
	if m.op.kind == opStop && (!immediate || m.op.hard && m.now-m.op.at <= m.cfg.Timing.Retry) {
		return
	}
	if m.op.id != 0 && !immediate {
		return
	}
	m.op = operation{id: m.id(), kind: opStop, at: m.now, hard: immediate}
	m.emit(RejectClients{})
	upgrading := m.cluster.Upgrade.Phase == UpgradeStopping && m.cluster.Primary == m.self()
	m.emit(StopPostgres{ID: m.op.id, Immediate: immediate, Clean: upgrading && !immediate})
}

// fence stops a Postgres that may not run, or not as a primary. It waits for
// nothing and needs no disk of the agent's.
func (m *machine) fence() {
	if m.cfg.Witness || !m.pgKnown || !m.pg.Running {
		return
	}
	m.alarm(alarm.Foreign, m.pg.Foreign, "Postgres was not started by this agent: run `systemctl mask postgresql`")
	n, member := m.cluster.Node(m.cfg.Self)
	if m.known && !member {
		m.stop(false) // it has left the cluster
		return
	}
	if m.known && n.Fenced {
		m.mark(MarkFenced)
		m.stop(m.pg.Primary && m.heard > m.cluster.Epoch)
		return
	}
	superseded := m.heard > m.promisedEpoch() || m.known && (m.cluster.Electing() || m.cluster.Primary != m.self())
	switch {
	case m.pg.Primary && superseded:
		m.mark(MarkFenceEpoch)
		m.noteDeposed()
		m.cutWell = m.cutWell || m.healthy() && !m.starting()
		m.stop(true)
	case m.pg.Primary && m.lost():
		m.mark(MarkFenceLost)
		m.noteDeposed()
		m.stop(false)
	case m.pg.Foreign && m.known && !m.is(ForeignKept):
		m.mark(MarkForeign)
		m.stop(false) // clients and standbys have no way in: it is started again as ours
	case m.hangs():
		m.mark(MarkFinishStop)
		m.stop(true)
	}
}

// hangs says that a stop was begun, by whomever, and does not come to its end:
// there is no way back from it, and nobody new is let in meanwhile.
func (m *machine) hangs() bool {
	return m.refuses == RefusesStopping && m.op.kind == opNone && m.hand.phase == handNone &&
		m.now-m.refusesAt > m.cfg.Timing.Grace && !m.is(StopHangs)
}

// promisedEpoch is the epoch that this node believes to be led.
func (m *machine) promisedEpoch() Epoch {
	if !m.known {
		return m.heard // nothing to compare with yet: the self-fence time runs
	}
	return m.cluster.Epoch
}

// lost says that the cluster state has not been reached for the self-fence time, and that load does not explain it.
func (m *machine) lost() bool { return m.now-m.contact > m.cfg.Timing.SelfFence && !m.raftMerelySlow() }
