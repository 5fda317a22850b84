package cluster

import (
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file changes S and k, always so that for every SSN in force anywhere
// SSN ⊆ S and k_SSN ≥ k, or S is empty. Only the primary runs it, in its own
// epoch, one change at a time.

type change uint8

const (
	changeNone change = iota
	changeRemove
	changeRaise
	changeReturn
	changeAdd
	changeLower
	changeDegrade
)

var changeNames = [...]string{"none", "remove", "raise k", "return", "add", "lower k", "degrade"}

var changeMarks = [...]Mark{MarkChangeGivenUp, MarkRemove, MarkRaise, MarkReturn, MarkAdd, MarkLower, MarkDegrade}

// changeLabels describe the changes in logs.
var changeLabels = [len(changeNames)]string{"none", "remove a synchronous standby", "raise required acknowledgements",
	"restore synchronous replication", "add a synchronous standby", "lower required acknowledgements", "clear the synchronous standbys"}

func (c change) String() string { return changeNames[c] }

type syncStage uint8

const (
	stageNobody  syncStage = iota // return: SSN names nobody
	stageCanary                   // return: a commit is to be seen waiting
	stageSSN                      // the new SSN comes into force
	stageSample                   // L is read
	stageWait                     // members flush L
	stagePropose                  // the cluster state is written
)

type syncing struct {
	ssn       SSN // last asked for
	set       bool
	inForce   bool
	ssnID     uint64
	ssnAt     time.Duration
	change    change
	stage     syncStage
	s         []Member // S and K after the change
	k         int
	l         LSN
	id        uint64 // of the sample or canary under way
	since     time.Duration
	end       LSN           // ours, at the last look
	short     time.Duration // since when too few members confirm; 0: enough do
	awaited   LSN           // the end of WAL at awaitedAt, until k members have it
	awaitedAt time.Duration
	vain      int           // returns that were given up since the last that came about
	again     time.Duration // when the next may begin
	links     []link
}

func (s *syncing) is(x SSN) bool {
	return s.set && s.ssn.K == x.K && slices.Equal(s.ssn.Names, x.Names)
}

// steady is the SSN that belongs to the cluster state as it is: every member of S
// but ourselves. With S empty, nobody is waited for, unless commits must wait.
func (m *machine) steady() SSN {
	if len(m.cluster.S) == 0 {
		if m.cluster.Mode == Required && !m.is(RequiredUnblocked) || m.disk.Recovering { // a rollback would discard a superuser's commit
			return SSN{K: 1}
		}
		return SSN{}
	}
	return m.ssnFor(m.cluster.S, m.cluster.K)
}

func (m *machine) others(s []Member) []Member {
	return without(s, func(x Member) bool { return x == m.self() })
}

func (m *machine) setSSN(x SSN) {
	m.sync.ssn, m.sync.set, m.sync.inForce = x, true, false
	m.sync.ssnID, m.sync.ssnAt = m.id(), m.now
	m.emit(SetSSN{ID: m.sync.ssnID, SSN: x})
}

// retrySSN asks again when a reload did not act.
func (m *machine) retrySSN() {
	if !m.sync.inForce && m.now-m.sync.ssnAt > m.cfg.Timing.Retry {
		m.setSSN(m.sync.ssn)
	}
}

func (m *machine) ssnInForce(id uint64) {
	if id == m.sync.ssnID && id != 0 {
		m.sync.inForce = true
	}
}

func (m *machine) syncStep() {
	if m.lead.phase < leadConfirm || m.hand.phase != handNone || m.lead.epoch != m.cluster.Epoch || !m.pg.Running {
		return
	}
	m.tellStall()
	if m.prop.id != 0 {
		return
	}
	if m.sync.change == changeNone {
		if !m.sync.is(m.steady()) {
			// This may widen SSN, so nothing that we proposed may still be under way.
			if m.settled() {
				m.setSSN(m.steady())
			} else {
				m.settle()
			}
			return
		}
		if !m.sync.inForce {
			m.retrySSN()
			return
		}
		if m.cluster.CrossZone && !m.settled() {
			m.settle() // SSN may omit members of S, so even a removal can bring new names into it
			return
		}
		m.nextChange()
	}
	if m.sync.change != changeNone {
		m.advance()
	}
}

// tellStall keeps the time for which too few members confirm, and says so.
func (m *machine) tellStall() {
	short := len(m.cluster.S) > 0 && m.okay(m.steady().Names) < m.cluster.K
	if !short {
		m.sync.short = 0
	} else if m.sync.short == 0 {
		m.sync.short = max(m.now, 1)
	}
	stalled := short && m.now-m.sync.short >= m.cfg.Timing.Heartbeat && !m.merelySlow()
	if stalled = m.trackBacklog() > m.cfg.Timing.SlowLimit() || stalled; stalled != m.alarms.has(alarm.Stalled) {
		text := "commits are blocked waiting for " + m.steady().String()
		if fenced := m.fencedStandbys(); fenced != "" {
			text += ", and an operator has fenced " + fenced
		} else if m.overloaded() {
			text += ", probably because this host is overloaded"
		}
		m.alarm(alarm.Stalled, stalled, text)
	}
	m.alarm(alarm.Degraded, len(m.cluster.S) == 0 && m.sync.is(SSN{}), "no synchronous standby: new commits are on the primary only")
}

// fencedStandbys names those that commits wait for, or returns "".
func (m *machine) fencedStandbys() string {
	var names []string
	for _, n := range m.cluster.Nodes {
		if n.Fenced && slices.ContainsFunc(m.cluster.S, func(s Member) bool { return s.Node == n.ID }) {
			names = append(names, string(n.ID))
		}
	}
	return strings.Join(names, " and ")
}

// trackBacklog returns for at least how long commits have waited, although standbys may make progress.
// After a bulk load they have to flush all of its WAL first.
func (m *machine) trackBacklog() time.Duration {
	confirming := without(m.others(m.cluster.S), func(x Member) bool { return max(m.link(x).flush, m.link(x).reported) < m.sync.awaited })
	if m.sync.awaitedAt == 0 || m.lead.phase != leadOpen || m.pg.SendersUnknown || len(confirming) >= min(m.cluster.K, len(m.cluster.S)) {
		m.sync.awaited, m.sync.awaitedAt = m.pg.End, max(m.now, 1)
	}
	return m.now - m.sync.awaitedAt
}

// nextChange picks what to do next, if anything.
func (m *machine) nextChange() {
	if len(m.cluster.S) == 0 {
		m.considerReturn()
		return
	}
	stay := m.staying()
	left, wanted := m.letGo()
	switch {
	case len(stay) < len(m.cluster.S) && (m.enough(stay) || slices.Contains(stay, m.self()) && m.flushed(stay, m.pg.End) >= m.cluster.K):
		m.start(changeRemove, stageSSN, stay, m.cluster.K)
	case m.considerAdd():
	case m.cluster.WantK >= 1 && m.cluster.K > m.cluster.WantK:
		m.start(changeLower, stagePropose, m.cluster.S, m.cluster.WantK)
	case m.cluster.K < m.cluster.WantK && m.okay(m.cluster.S) > m.cluster.K:
		m.start(changeRaise, stageSSN, m.cluster.S, m.cluster.K+1)
	case wanted:
		m.goShort(left)
	case m.sync.short != 0 && m.mayGoShort() && m.worthWaitingFor() < m.cluster.K:
		m.goShort(m.worthWaitingFor())
	case m.leftAlone():
		m.start(changeDegrade, stagePropose, nil, 0)
	}
}

// leftAlone says that k can never be reached with S as it is:
// commits have to wait for members whose directories have to be rebuilt
// first, and those may not be while S names them. We hold all that was acknowledged,
// so S may be empty meanwhile. Commits go on waiting, for enough others: the mode is
// required, and preferred has its own way out.
func (m *machine) leftAlone() bool {
	if m.cluster.Mode != Required || m.cluster.Paused || m.now-m.lead.upAt < m.cfg.Timing.Remove || m.is(WaitsForDiverged) {
		return false
	}
	rest := without(m.cluster.S, func(x Member) bool {
		return m.toRebuild(x) && !m.link(x).ok && (m.cluster.InS(m.self()) || m.gone(x) && m.fresh(x.Node))
	})
	lastRemote := !m.cluster.InS(m.self()) && len(m.remote(rest)) == 0 && len(m.remote(m.cluster.S)) > 0
	return len(rest) < m.cluster.K || lastRemote
}

// goShort makes do with n confirmations, fewer than k.
func (m *machine) goShort(n int) {
	if n > 0 {
		m.start(changeLower, stagePropose, m.cluster.S, n)
	} else {
		m.start(changeDegrade, stagePropose, nil, 0)
	}
}

// staying is S without those that should leave it: ourselves once others hold
// our epoch row, the silent, those of a former incarnation; and, if the rest is
// enough for k, those that a person or their own broken replay wants rebuilt.
// While clients are still rejected, silence need not last.
func (m *machine) staying() []Member {
	stay := without(m.cluster.S, m.gone)
	if rest := without(stay, func(x Member) bool { return m.wantedOut(x) || m.brokenReplay(x) || m.toRebuild(x) }); m.enough(rest) {
		stay = rest
	}
	if rest := without(stay, m.poorSuccessor); m.enough(rest) {
		stay = rest
	}
	stay = m.withoutZoneSurplus(stay)
	if m.cluster.InS(m.self()) {
		rest := m.others(stay)
		if m.enough(rest) && (m.lead.byCommit || m.flushed(rest, m.lead.row) >= m.cluster.K) {
			return rest
		}
		if m.now-m.lead.upAt < m.cfg.Timing.Remove {
			return m.cluster.S // they have had no time to connect
		}
	}
	return stay
}

// gone says whether a member of S can confirm no more.
func (m *machine) gone(x Member) bool {
	if x == m.self() {
		return false
	}
	if _, known := m.cluster.Node(x.Node); !known || x.Node == m.cfg.Self {
		return true
	}
	if p := m.peer(x.Node); p != nil && p.heard && p.hb.Member.Incarnation != 0 && p.hb.Member != x {
		return true
	}
	l := m.link(x)
	if l.ok || m.advancing(l, m.cfg.Timing.Remove) || m.flushingBulk(l) {
		return false
	}
	return m.cluster.InS(m.self()) || m.now-l.since >= m.cfg.Timing.Remove && !m.merelyBusy(l) && !m.waitsForThisHost(l)
}

// wantedOut says whether a person wants a member rebuilt or gone.
func (m *machine) wantedOut(x Member) bool {
	n, _ := m.cluster.Node(x.Node)
	return n.Reinit || n.Leaving || m.draining(x)
}

// toRebuild says whether a member's agent waits for it not to be needed.
func (m *machine) toRebuild(x Member) bool {
	n, _ := m.cluster.Node(x.Node)
	return n.Rebuild
}

// brokenReplay says whether a member confirms, but could not be promoted.
func (m *machine) brokenReplay(x Member) bool {
	p := m.peer(x.Node)
	return p != nil && p.heard && p.hb.Broken
}

// letGo is for a member that a person wants out although k needs it: preferred
// lets it go all the same. It returns how many can still confirm without it.
func (m *machine) letGo() (left int, ok bool) {
	if m.cluster.Mode != Preferred || m.cluster.InS(m.self()) || !slices.ContainsFunc(m.cluster.S, m.wantedOut) {
		return 0, false
	}
	// A standby that is only busy remains, and is no reason to degrade.
	left = len(without(m.cluster.S, func(x Member) bool { return m.wantedOut(x) || !m.link(x).ok && m.gone(x) }))
	return left, left < m.cluster.K
}

// considerAdd enters the first standby that has streamed steadily and caught up.
func (m *machine) considerAdd() bool {
	for _, l := range m.sync.links {
		if !m.cluster.InS(l.member) && m.steadily(l) && m.admissible(l) && (!m.poorSuccessor(l.member) || !m.enough(m.cluster.S)) {
			m.start(changeAdd, stagePropose, with(m.cluster.S, l.member), m.cluster.K)
			return true
		}
	}
	return false
}

func (m *machine) steadily(l link) bool {
	n, known := m.cluster.Node(l.member.Node)
	if m.brokenReplay(l.member) || m.draining(l.member) || m.mayLackCarried(l) {
		return false
	}
	steady := m.cfg.Timing.Steady
	if m.lead.phase < leadOpen && m.cluster.InS(m.self()) {
		steady = 0 // no client is connected yet, so the first standby will do
	}
	return l.ok && !l.twice && m.now-l.since >= steady && known && !n.Witness && !n.Reinit && !n.Rebuild && !n.Leaving &&
		(!n.Reader || m.is(ReaderInS)) && !n.Fenced && l.member.Node != m.cfg.Self && l.member.Incarnation != 0
}

// mayGoShort says whether fewer confirmations than k may be waited for now.
func (m *machine) mayGoShort() bool {
	if m.cluster.Mode != Preferred && !m.is(RequiredGoesShort) || m.cluster.Paused {
		return false
	}
	if m.overload.lateSince != 0 && !m.probeOK {
		return false // this server hangs, and without standbys nobody could replace it
	}
	if m.now-m.sync.short >= m.cfg.Timing.Degrade {
		return true
	}
	// Just promoted with nobody left who could ever confirm: no use waiting.
	return m.cluster.InS(m.self()) && m.now >= m.cfg.Timing.Suspect &&
		!slices.ContainsFunc(m.cluster.Nodes, func(n Node) bool {
			return n.ID != m.cfg.Self && !n.Witness && !n.Reader && m.alive(n.ID)
		})
}

// considerReturn begins the way back from S = ∅.
func (m *machine) considerReturn() {
	if m.now < m.sync.again && m.cluster.Mode != Required { // there, nothing is written meanwhile
		return
	}
	var s []Member
	for _, l := range m.sync.links {
		if m.steadily(l) && (m.caughtUp(l) || m.is(ReturnEarly)) {
			s = with(s, l.member)
		}
	}
	if len(s) == 0 || m.cluster.Mode == Required && (len(s) < m.cluster.WantK || m.cluster.SpansZones() && len(m.remote(s)) == 0) {
		return
	}
	k := max(1, min(m.cluster.WantK, len(s)))
	if m.is(NoCanary) {
		m.start(changeReturn, stageSSN, s, k)
		return
	}
	m.start(changeReturn, stageNobody, s, k)
}

func (m *machine) start(c change, at syncStage, s []Member, k int) {
	m.sync.change, m.sync.s, m.sync.k = c, s, k
	m.sync.since = m.now
	m.mark(changeMarks[c])
	switch {
	case m.is(RemoveWithoutWait) && c == changeRemove, m.is(RaiseWithoutWait) && c == changeRaise:
		at = stagePropose
	case m.is(WidenBeforeCommit) && c == changeAdd:
		m.setSSN(SSN{K: k, Names: m.others(s)})
	case m.is(LowerBeforeCommit) && c == changeLower:
		m.setSSN(SSN{K: k, Names: m.others(s)})
	case m.is(DegradeBeforeCommit) && c == changeDegrade:
		m.setSSN(SSN{})
	}
	m.enter(at)
}

func (m *machine) enter(at syncStage) {
	m.sync.stage, m.sync.id = at, 0
	switch at {
	case stageNobody:
		m.setSSN(SSN{K: 1})
	case stageCanary:
		m.mark(MarkCanary)
		m.sync.id = m.id()
		m.emit(Canary{ID: m.sync.id})
	case stageSSN:
		x := m.ssnFor(m.sync.s, m.sync.k)
		if m.sync.is(x) && m.sync.inForce {
			m.enter(stageSample)
			return
		}
		m.setSSN(x)
		if m.is(SampleBeforeInForce) {
			m.sync.id = m.id()
			m.emit(SampleLSN{ID: m.sync.id})
		}
	case stageSample:
		m.sync.id = m.id()
		m.emit(SampleLSN{ID: m.sync.id})
	case stagePropose:
		if !m.stillWanted() {
			m.mark(MarkChangeGivenUp)
			m.sync.change, m.sync.l = changeNone, 0
			return
		}
		next := m.cluster
		next.S, next.K = m.sync.s, m.sync.k
		next.Degraded = Degraded{}
		if m.sync.change == changeDegrade {
			next.Degraded = Degraded{LSN: m.pg.End, Wall: m.wall}
		}
		m.propose(propSync, next, changeLabels[m.sync.change])
	}
}

// stillWanted says whether the cluster state, as it is by now, lets all those in whom
// the change under way would add: since it began, one may have had it said there
// that its directory is to be rebuilt, and relies on not being added any more.
func (m *machine) stillWanted() bool {
	return !slices.ContainsFunc(m.sync.s, func(x Member) bool {
		n, known := m.cluster.Node(x.Node)
		return x != m.self() && !m.cluster.InS(x) && (!known || n.Reinit || n.Rebuild || n.Leaving)
	})
}

// advance moves the change under way on, or gives it up.
func (m *machine) advance() {
	switch m.sync.stage {
	case stageNobody:
		if m.sync.inForce {
			m.enter(stageCanary)
		}
	case stageSSN:
		if m.sync.inForce && m.sync.l != 0 && m.is(SampleBeforeInForce) {
			m.sync.stage = stageWait
		} else if m.sync.inForce && (!m.is(SampleBeforeInForce) || m.sync.id == 0) {
			m.enter(stageSample)
		}
	case stageWait:
		if m.flushed(m.sync.s, m.sync.l) >= m.sync.k || m.lead.byCommit || m.is(ReturnEarly) && m.sync.change == changeReturn {
			m.sync.l = 0
			m.enter(stagePropose)
			return
		}
	case stagePropose:
		if m.prop.id == 0 {
			m.enter(stagePropose) // another write was in the way
		}
		return
	}
	m.retrySSN()
	// Nothing has been proposed yet, so SSN may go back to what the cluster state says.
	if m.now-m.sync.since > m.allowed() && m.sync.stage != stagePropose {
		m.mark(MarkChangeGivenUp)
		m.inVain()
		m.sync.change, m.sync.id, m.sync.l = changeNone, 0, 0
	}
}

// allowed is how long the change under way may take before SSN goes back to what it was. On
// a busy host a return gets more time after each that was in vain, up to a stall that
// people bear anyway.
func (m *machine) allowed() time.Duration {
	t := m.cfg.Timing
	most := max(4*t.Remove, t.Degrade)
	switch {
	case m.sync.change == changeReturn:
		return min(t.Remove<<min(m.sync.vain, 8), most)
	case (m.sync.change == changeRemove || m.sync.change == changeRaise) && m.okay(m.sync.s) >= m.sync.k:
		return most // nobody waits for it
	}
	return t.Remove
}

// inVain gives the next return more time, and puts it off if it was settings that took too
// long: commits wait during each, and one after the other would stop writes for good.
// Where they wait anyway there is nothing to put off, and a standby that was lost is
// replaced by the next at once.
func (m *machine) inVain() {
	if m.sync.change != changeReturn {
		return
	}
	if m.cluster.Mode != Required && m.sync.stage != stageWait {
		m.sync.again = m.now + 4*m.allowed()
	}
	m.sync.vain++
}

// syncDone takes the sampled position, or the canary's appearance.
func (m *machine) syncDone(e Done) {
	m.sync.id = 0
	if !e.OK {
		m.inVain()
		m.sync.change, m.sync.l = changeNone, 0
		return
	}
	switch m.sync.stage {
	case stageCanary:
		m.enter(stageSSN)
	case stageSample:
		m.sync.l, m.sync.stage = e.LSN, stageWait
	case stageSSN:
		m.sync.l = e.LSN
	}
}

// syncProposed ends a change. After an unknown outcome SSN stays as it is: by
// the order of each change it is valid whether the write took hold or not.
func (m *machine) syncProposed(o Outcome) {
	if o == Committed {
		m.sync.vain, m.sync.again = 0, 0
	}
	m.sync.change, m.sync.l, m.sync.id = changeNone, 0, 0
}
