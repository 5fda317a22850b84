package cluster

import (
	"strings"
	"time"
)

// This file is the primary's side of what is announced: switchover and restart.
// While it lasts, heartbeats call the primary well, for a bounded time.

type handPhase uint8

const (
	handNone handPhase = iota
	handStop           // clients rejected, checkpoint, bounded fast stop
	handWait           // the target is to hold the shutdown checkpoint
	handSent           // the raft leader has been asked for the election
)

type handover struct {
	phase   handPhase
	target  NodeID
	restart bool
	id      uint64 // of the command
	end     LSN    // of the shutdown checkpoint
	at      time.Duration
	sentAt  time.Duration
	until   time.Duration
}

// announced is for how long a stop and the start after it are nobody's failure.
func (t Timing) announced() time.Duration { return t.BackupStop + 3*t.Handover }

func (h handover) announced(now time.Duration) bool { return h.phase != handNone && now < h.until }

// startHand begins a switchover or a restart, if this is a moment for one.
func (m *machine) startHand(c Command) {
	if m.lead.phase != leadOpen || m.hand.phase != handNone || m.op.id != 0 {
		m.answer(c.ID, false, "the primary is not accepting writes yet: check `holdfast status` and try again")
		return
	}
	if m.sync.change != changeNone || m.prop.id != 0 {
		m.answer(c.ID, false, "the synchronous standbys are changing: try again in a moment")
		return
	}
	if m.pg.NoXIDs {
		m.answer(c.ID, false, m.pg.WritesFail()+", so no primary would admit clients afterwards: follow the alarm in `holdfast status` first")
		return
	}
	target := c.Node
	if c.Kind == Switchover {
		if target == "" {
			target = m.bestTarget()
		}
		if why := m.unfit(target); why != "" {
			m.answer(c.ID, false, why)
			return
		}
	}
	t := m.cfg.Timing
	m.hand = handover{phase: handStop, target: target, restart: c.Kind == Restart, id: c.ID, at: m.now,
		until: m.now + t.announced()}
	id := m.begin(opShutdown)
	m.emit(RejectClients{})
	m.emit(Shutdown{ID: id, Within: t.BackupStop})
}

// bestTarget prefers a standby that could restart.
func (m *machine) bestTarget() (best NodeID) {
	for _, s := range m.cluster.S {
		if m.unfit(s.Node) != "" {
			continue
		}
		if best = s.Node; m.peer(best).hb.CannotStart == "" {
			break
		}
	}
	return best
}

// unfit says why a node cannot take over now; empty if it can.
func (m *machine) unfit(id NodeID) string {
	for _, s := range m.cluster.S {
		if s.Node != id {
			continue
		}
		l, p := m.link(s), m.peer(id)
		switch {
		case p == nil || !m.fresh(id):
			return string(id) + " cannot be promoted now: its agent is unreachable"
		case !p.hb.Qualified:
			return string(id) + " cannot be promoted now"
		case p.hb.Pages.Damage != "":
			return string(id) + " cannot be promoted now: it has damaged pages in " + p.hb.Pages.Damage
		case p.hb.Problem != "":
			return string(id) + " cannot be promoted now: " + p.hb.Problem
		case !l.ok || m.now-l.near > m.cfg.Timing.Suspect:
			return string(id) + " has not caught up"
		case p.postgres.failures > 0 || p.postgres.blocked:
			return string(id) + " cannot be promoted now: " + string(m.cfg.Self) + " cannot connect to its Postgres port"
		case m.unreachable(id) != "":
			return string(id) + " cannot be promoted now: " + m.unreachable(id)
		case !m.reachesQuorum(m.answersNow):
			return string(id) + " cannot be promoted now: the election needs the agents of more synchronous standbys than " + string(m.cfg.Self) + " reaches"
		}
		return ""
	}
	if id == "" {
		return m.noTarget()
	}
	if id == m.cfg.Self {
		return string(id) + " is already the primary"
	}
	if m.cluster.SameZoneSpare(id) {
		return string(id) + " is in the primary's zone and therefore not synchronous: switch over to another zone first, then to " + string(id)
	}
	return string(id) + " is not a synchronous standby and cannot be promoted: if it has just started, try again when `holdfast status` shows it as one"
}

// answersNow reports whether a standby's agent would take part in an election. Its heartbeats stay
// fresh for a while after its host is lost, but a switchover probes it first.
func (m *machine) answersNow(id NodeID) bool {
	p := m.peer(id)
	return m.linked(m.cfg.Self, id) && (p == nil || p.either.failures == 0)
}

// noTarget says why each synchronous standby cannot take over.
func (m *machine) noTarget() string {
	if len(m.cluster.S) == 0 {
		return "no standby can be promoted now: none is synchronous"
	}
	var reasons []string
	for _, s := range m.cluster.S {
		reasons = append(reasons, m.unfit(s.Node))
	}
	return "no standby can be promoted now: " + strings.Join(reasons, "; ")
}

func (m *machine) shutdownDone(e Done) {
	if m.hand.phase != handStop {
		return
	}
	switch {
	case !e.OK:
		m.endHand(false, "shutdown timed out: "+e.Why+"; this node remains the primary")
	case m.hand.restart:
		m.endHand(true, "Postgres stopped and is restarting")
	default:
		m.hand.phase, m.hand.end, m.hand.at = handWait, e.LSN, m.now
	}
}

// endHand gives the instance back to the ordinary flow, which starts it if need
// be and allows clients after a confirmation.
func (m *machine) endHand(ok bool, text string) {
	if m.hand.restart {
		m.mark(MarkRestartAnnounced)
	} else {
		m.mark(MarkSwitchoverGivenUp)
	}
	m.answer(m.hand.id, ok, text)
	if m.hand.restart {
		m.startBy = m.hand.until // the start belongs to what was announced
	}
	m.hand = handover{}
	if m.lead.phase > leadUp {
		m.lead.phase = leadUp
	}
}

func (m *machine) handStep() {
	if m.hand.phase == handNone {
		return
	}
	if !m.mayLead() {
		m.answer(m.hand.id, m.cluster.Epoch > m.lead.epoch, "election started")
		m.hand = handover{}
		return
	}
	late := m.now-m.hand.at > m.cfg.Timing.Handover
	switch m.hand.phase {
	case handStop:
		if m.op.kind != opShutdown && m.op.kind != opNone {
			m.endHand(false, "Postgres was stopped for another reason")
		}
	case handWait:
		p := m.peer(m.hand.target)
		switch {
		case p != nil && p.hb.Timeline == m.cluster.Timeline && p.hb.End >= m.hand.end:
			m.hand.phase, m.hand.at = handSent, m.now
			m.sendHandover()
		case late:
			m.endHand(false, string(m.hand.target)+" did not receive the last WAL record; the primary is unchanged")
		}
	case handSent:
		if late {
			m.endHand(false, "no election started; the primary is unchanged")
		} else if m.now-m.hand.sentAt >= m.cfg.Timing.Heartbeat {
			m.sendHandover()
		}
	}
}

// sendHandover is repeated until the election starts: Raft may have no leader, or change it.
func (m *machine) sendHandover() {
	m.hand.sentAt = m.now
	h := Handover{Epoch: m.cluster.Epoch, Target: m.hand.target}
	if m.leader {
		m.handover(h)
		return
	}
	for _, p := range m.cfg.Peers {
		m.emit(Send{To: p, Message: h})
	}
}

// handover makes the raft leader hold the ordinary election, with a hint. A repeated
// request does not postpone the hint's expiry.
func (m *machine) handover(h Handover) {
	if m.hinted() && m.elect.hint == h.Target {
		return
	}
	if m.leader && m.known && h.Epoch == m.cluster.Epoch && !m.cluster.Electing() {
		m.elect.hint, m.elect.hintFor, m.elect.hintAt = h.Target, h.Epoch, m.now
	}
}
