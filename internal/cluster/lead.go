package cluster

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file takes an elected primary to the point where it accepts writes.

type leadPhase uint8

const (
	leadOff     leadPhase = iota
	leadSettle            // writes of unknown outcome are settled before SSN is chosen
	leadSSN               // SSN within S comes into force
	leadUp                // Postgres is started or promoted
	leadRow               // the epoch row is written
	leadConfirm           // k members hold the row, S' is committed
	leadOpen              // clients are let in
)

// Phase is an elected primary's progress towards accepting writes. Its values are
// sent between agents and appear in `status --json`, so they must not change.
type Phase string

// The phases, in order.
const (
	PhaseOff         Phase = "off"
	PhaseSettling    Phase = "settling"
	PhaseSettingSync Phase = "setting SSN"
	PhaseStarting    Phase = "starting"
	PhaseFirstCommit Phase = "writing the epoch row"
	PhaseConfirming  Phase = "confirming"
	PhaseOpen        Phase = "open"
)

var leadNames = [...]Phase{PhaseOff, PhaseSettling, PhaseSettingSync, PhaseStarting, PhaseFirstCommit, PhaseConfirming, PhaseOpen}

func (p leadPhase) String() string { return string(leadNames[p]) }

type lead struct {
	phase    leadPhase
	epoch    Epoch
	row      LSN
	rowID    uint64
	byCommit bool
	carried  bool          // see mustCarryForward
	broken   time.Duration // until then we hold that our directory does not fit; 0: it does
	tries    int
	retryAt  time.Duration
	upAt     time.Duration // since when its Postgres takes writes, and standbys may connect
	outrunAt time.Duration // since when others are seen to hold more than we do, while Postgres runs; 0: they are not
	openedAt time.Duration
}

// mayLead says whether this node is the primary as far as anybody can know.
func (m *machine) mayLead() bool {
	n, _ := m.cluster.Node(m.cfg.Self)
	return m.known && m.pgKnown && m.pg.Exists && !m.cluster.Electing() && m.cluster.Primary == m.self() &&
		m.disk.Incarnation == m.pg.Incarnation &&
		m.cluster.Epoch >= m.promise && m.heard <= m.cluster.Epoch && !n.Fenced && !m.lost() && m.rec.epoch <= m.cluster.Epoch
}

func (m *machine) leadStep() {
	if m.cfg.Witness {
		return
	}
	if !m.mayLead() {
		m.leadEnd()
		return
	}
	if m.lead.epoch != m.cluster.Epoch {
		m.lead = lead{phase: leadSettle, epoch: m.cluster.Epoch}
		// What a standby set beforehand acts from its first commit on. Streams are
		// judged anew: what was flushed to us before was another timeline.
		was := m.sync
		m.sync = syncing{ssn: was.ssn, set: was.set, inForce: was.inForce, ssnID: was.ssnID, ssnAt: was.ssnAt}
		m.follow = following{}
	}
	if m.lead.phase == leadOff {
		m.lead.phase = leadSettle
	}
	if m.hand.phase != handNone {
		return // a switchover or restart has the instance
	}
	if m.lead.phase > leadUp && (!m.pg.Running || !m.pg.Primary) {
		m.emit(RejectClients{})
		m.lead.phase, m.lead.byCommit = leadUp, false
		m.sync.change = changeNone
	}
	if m.lead.phase == leadOpen && m.stopsWrites() {
		m.emit(RejectClients{})
		m.lead.phase = leadConfirm
	}
	switch m.lead.phase {
	case leadSettle:
		if m.settled() {
			m.lead.phase = leadSSN
			if !m.sync.is(m.steady()) {
				m.setSSN(m.steady())
			} else if m.sync.inForce {
				m.lead.phase = leadUp
				m.bringUp()
			}
		} else {
			m.settle()
		}
	case leadSSN:
		if m.sync.inForce {
			m.lead.phase = leadUp
			m.bringUp()
		} else {
			m.retrySSN()
		}
	case leadUp:
		m.bringUp()
	case leadRow:
		if m.lead.rowID == 0 && m.now >= m.lead.retryAt {
			m.writeRow()
		}
	case leadConfirm:
		if m.confirmed() {
			m.lead.phase = leadOpen
			m.mark(MarkOpen)
			m.allowClients()
			m.archive()
		}
	case leadOpen:
		if !m.pg.AcceptsClients && m.now-m.lead.openedAt > m.cfg.Timing.Retry {
			m.allowClients() // it was asked for, and is not seen
		}
	}
}

// archive streams under a name that no member has.
func (m *machine) archive() {
	stranger := Member{Node: m.cfg.Self}
	if m.is(DuplicateNames) && len(m.cluster.S) > 0 {
		stranger = m.cluster.S[0]
	}
	m.emit(Archive{Epoch: m.cluster.Epoch, Name: stranger})
}

func (m *machine) allowClients() {
	m.lead.openedAt, m.startBy = m.now, 0
	m.emit(AllowClients{})
}

// leadEnd is for a node that no longer leads. Its Postgres is stopped by fence.
func (m *machine) leadEnd() {
	if m.known && m.cluster.Primary != m.self() {
		m.alarm(alarm.CannotLead, false, "") // it need not any more
	}
	if m.lead.phase == leadOff {
		return
	}
	m.emit(RejectClients{})
	m.lead = lead{broken: m.lead.broken}
	m.sync = syncing{}
	m.alarm(alarm.Stalled, false, "")
	m.alarm(alarm.Degraded, false, "")
}

// settle writes the cluster state unchanged: once that is committed or refused,
// nothing older can take hold.
func (m *machine) settle() {
	m.mark(MarkSettle)
	m.propose(propSettle, m.cluster, "resolve pending updates")
}

// bringUp makes Postgres run as the primary on the cluster state's timeline.
func (m *machine) bringUp() {
	if m.op.id != 0 || m.now < m.lead.retryAt {
		return
	}
	if m.pg.AtLeast && !m.pg.Running {
		return // what it holds is not known yet, and it may have lost something
	}
	pos, common, diverged := Locate(m.cluster.Chain, m.pg.History, m.pg.End)
	if lastTimeline(m.pg.History) == m.cluster.Timeline && (diverged || common != len(m.cluster.Chain)) {
		m.cannotLead("the local timeline history differs from the cluster's")
		return
	}
	if outrun(m.seen, m.cluster.Timeline, lastTimeline(m.pg.History), m.pg.flushedTo()) && !m.is(AmnesiacLeads) {
		// A running one may only have been looked at before others were.
		if m.pg.Running && m.lead.outrunAt == 0 {
			m.lead.outrunAt = max(m.now, 1)
		}
		if !m.pg.Running || m.now-m.lead.outrunAt > m.cfg.Timing.Suspect {
			m.cannotLead("this node lost flushed WAL: other members have seen a later LSN on its timeline. See docs/cluster/images.md")
		}
		return
	}
	m.lead.outrunAt = 0
	if !m.pg.Running && !m.asked() {
		return
	}
	if lastTimeline(m.pg.History) == m.cluster.Timeline {
		if m.pg.Running && m.pg.Primary {
			if m.disk.Recovering {
				m.emit(CommitRecovery{ID: m.begin(opCommitRecovery)})
				return
			}
			if m.mustCarryForward() {
				m.emit(CarryForward{ID: m.begin(opCarryForward), Since: m.cluster.Rollback.Since})
				return
			}
			m.mark(MarkAdopt)
			m.writeRow()
			return
		}
		if id := m.begin(opStart); id != 0 {
			m.mark(MarkRestartInPlace)
			m.emit(StartPrimary{ID: id})
		}
		if m.is(RestartAllowsClients) {
			m.emit(AllowClients{})
		}
		return
	}
	fork, ok := m.cluster.Fork()
	if !ok || diverged || common != len(m.cluster.Chain)-1 || pos.LSN != fork || m.pg.Running && m.pg.Primary {
		m.cannotLead("local WAL does not end at the LSN where the new timeline must begin")
		return
	}
	if id := m.begin(opPromote); id != 0 {
		m.mark(MarkPromote)
		m.emit(Promote{ID: id, Timeline: m.cluster.Timeline, Fork: fork})
	}
}

// asked says whether somebody with data has had time to say what he remembers of
// us since this process started. It is not waited for long: he may be gone.
func (m *machine) asked() bool {
	alone := true
	for _, n := range m.cluster.Nodes {
		if n.ID == m.cfg.Self || n.Witness {
			continue
		}
		if p := m.peer(n.ID); p != nil && p.heard {
			return true
		}
		alone = false
	}
	return alone || m.now > m.cfg.Timing.Suspect
}

func (m *machine) cannotLead(why string) {
	m.lead.broken = m.now + 4*m.cfg.Timing.Retry // then it is looked at again
	m.mark(MarkCannotLead)
	m.alarm(alarm.CannotLead, true, why)
}

func (m *machine) leadStarted(kind opKind, e Done) {
	if !e.OK {
		m.lead.tries++
		m.lead.retryAt = m.now + m.cfg.Timing.Retry
		if m.lead.tries >= 3 {
			m.cannotLead("cannot start Postgres: " + e.Why)
		}
		return
	}
	m.lead.tries = 0
	if m.refuses == RefusesStarting { // the last probe is older than this answer
		m.refuses = RefusesNone
		m.sendHeartbeats() // the others replace a primary that they think is still starting
	}
	if kind == opPromote && m.lead.phase == leadUp {
		fork, _ := m.cluster.Fork()
		n := len(m.pg.History)
		if lastTimeline(m.pg.History) != m.cluster.Timeline || n == 0 || m.pg.History[n-1].Fork != fork {
			m.cannotLead("Postgres was promoted at a different LSN than the cluster state records")
			m.stop(true)
			return
		}
	}
	m.lead.broken = 0
	m.alarm(alarm.CannotLead, false, "")
}

func (m *machine) writeRow() {
	if m.lead.rowID != 0 && m.lead.phase == leadRow {
		return
	}
	m.lead.phase, m.lead.rowID, m.lead.byCommit = leadRow, m.id(), false
	m.emit(WriteRow{ID: m.lead.rowID, Epoch: m.cluster.Epoch})
}

// confirmed says whether clients may connect: S is without us, and k of it hold
// the epoch row, so everything before it too; or we are alone by the cluster state.
func (m *machine) confirmed() bool {
	if m.is(ClientsBeforeS) {
		return m.flushed(m.sync.ssn.Names, m.lead.row) >= m.cluster.K
	}
	if m.stopsWrites() {
		return false
	}
	if m.cluster.Upgrade.RejectsClients() || m.cluster.InS(m.self()) || m.sync.change != changeNone || !m.sync.inForce || !m.sync.is(m.steady()) {
		return false
	}
	if len(m.cluster.S) == 0 {
		return m.cluster.Mode == Preferred
	}
	return m.lead.byCommit || m.flushed(m.cluster.S, m.lead.row) >= m.cluster.K
}
