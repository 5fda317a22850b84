package cluster

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// Step takes one event and says what is to be done. It never changes s.
func Step(s State, ev Event) (State, []Effect) {
	m := &machine{State: s}
	switch e := ev.(type) {
	case Started:
		m.started(e)
	case Tick:
		m.advanceClock(e)
		m.tick()
	case ReadDone:
		m.readDone(e)
	case ProposeDone:
		m.proposeDone(e)
	case Leadership:
		m.leader, m.ready, m.voter.inRaft = e.Leads, false, nil
		old := m.elect.reports
		m.elect = election{}
		if m.is(StaleReport) {
			m.elect.reports = old
		}
		if e.Leads {
			m.startRead()
		} else { // whoever leads next sees for himself
			m.alarm(alarm.NoPromotion, false, "")
			m.alarm(alarm.Amnesiac, false, "")
		}
	case Applied:
		m.hears(e.Epoch)
		m.version = max(m.version, e.Version)
		m.voter.index = max(m.voter.index, e.Index)
		if m.version > m.cluster.Version && m.read.id == 0 {
			m.startRead()
		}
	case Voters:
		m.voters(e.IDs)
	case PeersChanged:
		m.setPeers(e.Peers)
	case Received:
		m.peers = slices.Clone(m.peers)
		m.received(e.From, e.Message)
	case PostgresSeen:
		m.observe(e.Postgres)
	case PagesChecked:
		m.pages = e.Pages
	case SwitchedForDamage:
		m.switchedForDamage = e.Timeline
	case Done:
		m.done(e)
	case Reloaded:
		if m.is(ReloadIsInForce) {
			m.ssnInForce(e.ID)
		}
	case RowCommitted:
		if m.is(RowByCommit) && m.lead.rowID == e.ID && m.lead.phase == leadConfirm {
			m.lead.byCommit = true
		}
	case Probed:
		if m.refuses != e.Refuses {
			m.refuses, m.refusesAt = e.Refuses, m.now
		}
		m.probeEnded(e)
	case ProbeLate:
		m.probeLate(e)
	case PostmasterPinged:
		m.peers = slices.Clone(m.peers)
		m.postmasterPinged(e)
	case Pinged:
		m.peers = slices.Clone(m.peers)
		m.pinged(e)
	case LinkProbed:
		m.linkProbed(e)
	case CheckLinks:
		m.checkLinks = true
	case AgentChecked:
		m.agent = e
	case Command:
		m.command(e)
	}
	m.reconcile()
	return m.State, m.out
}

// started begins an agent process. It denies whatever an earlier one permitted,
// and knows nothing until it has read the cluster state.
func (m *machine) started(e Started) {
	m.processID, m.disk, m.promise = e.ProcessID, e.Disk, e.Disk.Promise
	m.voter.fresh = e.Fresh
	deny := SSN{K: 1}
	if m.is(DurableAllows) {
		deny = SSN{}
	}
	if !m.cfg.Witness {
		m.emit(SaveDurable{SSN: deny})
	}
	m.voterStarted()
	m.startRead()
}

func (m *machine) tick() {
	if m.contact == 0 {
		m.contact = m.now // a new process gets one self-fence time
	}
	m.trackVainFailover()
	m.sendHeartbeats()
	m.pingSilent()
	m.voterTick()
	m.adaptRaftTimeouts()
	m.probeLinks()
	m.raiseDefaultMode()
	if m.wantsRead() {
		m.startRead()
	}
}

// wantsRead says whether the cluster state should be read now: when something hints that
// it moved, and by whoever leads often, if a little less so while nothing changes.
func (m *machine) wantsRead() bool {
	if m.read.id != 0 && m.now-m.read.at < m.cfg.Timing.Suspect {
		return false
	}
	since := m.now - m.readAt
	switch {
	case !m.known || m.heard > m.cluster.Epoch || m.version > m.cluster.Version || m.cluster.Version <= m.floor ||
		m.cluster.Electing() || m.leader && !m.ready || m.voter.joining:
		return true
	case m.lead.phase == leadOpen && m.hand.phase == handNone && m.sync.change == changeNone:
		return since > m.cfg.Timing.Suspect/4
	case m.lead.phase != leadOff || m.pg.Running && m.pg.Primary:
		return true
	}
	return m.follow.epoch != m.cluster.Epoch || since > 4*m.cfg.Timing.Suspect
}

func (m *machine) startRead() {
	m.read, m.readTries = request{m.id(), m.now}, m.readTries+1
	m.emit(ReadState{ID: m.read.id, Local: m.is(LocalRead)})
}

func (m *machine) readDone(e ReadDone) {
	if e.ID == m.destroyV && e.ID != 0 {
		m.destroyV = 0
		if e.OK {
			m.learn(e.ClusterState)
			m.destroyConfirmed()
		}
		return
	}
	if e.ID != m.read.id {
		return
	}
	asked := m.read.at
	m.read = request{}
	if !e.OK {
		return
	}
	if !m.known {
		m.floor = e.ClusterState.Version // a previous process may have proposed against it
		if m.is(RestartForgetsWrites) {
			m.floor = 0
		}
	}
	m.contact = max(m.contact, asked)
	m.readAt, m.readTries = m.now, 0
	if m.leader {
		m.ready = true
	}
	m.learn(e.ClusterState)
}

// learn takes over a state of the cluster state that was committed. Answers may
// overtake one another; the higher version is the later state.
func (m *machine) learn(r ClusterState) {
	if m.known && r.Version < m.cluster.Version && !m.is(LocalRead) {
		return
	}
	if m.cluster.Named > r.Named && m.is(LocalRead) {
		return
	}
	if was, _ := m.cluster.Node(m.cfg.Self); was.Fenced && r.Primary == m.self() {
		if now, _ := r.Node(m.cfg.Self); !now.Fenced {
			m.startBy = m.now + m.cfg.Timing.announced()
		}
	}
	if r.Rollback.Phase == RollbackStarting && m.cluster.Rollback.Phase != RollbackStarting {
		m.rollbackAt = m.now
	}
	m.cluster, m.known = r, true
	m.hears(r.Epoch)
	m.version = max(m.version, r.Version)
	m.forgetUnallocated()
}

// hears notes that an epoch exists. That is final, wherever it was heard.
func (m *machine) hears(e Epoch) { m.heard = max(m.heard, e) }

// settled says that no write proposed by this node can still take hold. Until
// then SSN may be narrowed, never widened.
func (m *machine) settled() bool {
	return m.known && m.cluster.Version > m.floor && (m.prop.id == 0 || m.cluster.Version > m.prop.p.Expect || m.is(InFlightForgotten))
}

// propose asks for next in place of the cluster state that we know. One at a time.
func (m *machine) propose(kind propKind, next ClusterState, why string) bool {
	if m.prop.id != 0 || !m.known {
		return false
	}
	m.prop = pending{id: m.id(), kind: kind, at: m.now,
		p: Proposal{Expect: m.cluster.Version, ExpectEpoch: m.cluster.Epoch, Next: next}}
	m.emit(Propose{ID: m.prop.id, Proposal: m.prop.p, Why: why})
	return true
}

func (m *machine) proposeDone(e ProposeDone) {
	if e.ID != m.prop.id || e.ID == 0 {
		return
	}
	done := m.prop
	m.prop = pending{}
	switch e.Outcome {
	case Committed:
		m.contact = max(m.contact, done.at)
		m.learn(e.ClusterState)
	case Conflict:
		m.mark(MarkConflict)
		m.contact = max(m.contact, done.at)
		m.learn(e.ClusterState)
		if m.is(RetryOnConflict) && m.prop.id == 0 {
			m.prop = pending{id: m.id(), kind: done.kind, at: m.now, p: done.p}
			m.prop.p.Expect, m.prop.p.ExpectEpoch = m.cluster.Version, m.cluster.Epoch
			if m.prop.p.Next.Epoch < m.cluster.Epoch {
				m.prop.p.Next.Epoch = m.cluster.Epoch
			}
			m.emit(Propose{ID: m.prop.id, Proposal: m.prop.p})
			return
		}
	case Unknown:
		m.mark(MarkUnknown)
		if !m.is(UnknownMeansFailed) {
			m.floor = max(m.floor, done.p.Expect)
		}
		m.startRead()
	}
	switch done.kind {
	case propSync:
		m.syncProposed(e.Outcome)
	case propBump, propName:
		m.electProposed(done.kind, e.Outcome)
	case propAdmin:
		m.adminProposed(done, e.Outcome)
	}
}

// reconcile compares what should be with what is, after every event. The order
// matters: fencing first.
func (m *machine) reconcile() {
	m.fence()
	m.recruitRetry()
	m.leadStep()
	m.syncStep()
	m.restartStandby()
	m.shedStep()
	m.followStep()
	m.countElections()
	m.electStep()
	m.handStep()
	m.orderStep()
	m.upkeep()
}

// alarmSet is sorted. Copies of a State share it, so it is replaced and never changed.
type alarmSet []alarm.Kind

func (s alarmSet) has(k alarm.Kind) bool { return slices.Contains(s, k) }

func (s alarmSet) with(k alarm.Kind, on bool) alarmSet {
	s = slices.DeleteFunc(slices.Clone(s), func(other alarm.Kind) bool { return other == k })
	if on {
		s = append(s, k)
		slices.Sort(s)
	}
	return s
}

func (m *machine) alarm(k alarm.Kind, on bool, text string) {
	if on == m.alarms.has(k) {
		return
	}
	m.alarms = m.alarms.with(k, on)
	if !on {
		text = ""
	}
	m.emit(Alarm{Kind: k, On: on, Text: text})
}

// alarmf is alarm with a text that is put together only when it is told.
func (m *machine) alarmf(k alarm.Kind, on bool, text, what string) {
	if on != m.alarms.has(k) {
		m.alarm(k, on, text+what)
	}
}

// received takes in a message.
func (m *machine) received(from NodeID, msg Message) {
	switch x := msg.(type) {
	case Heartbeat:
		m.heartbeat(from, x)
	case Recruit:
		m.recruit(from, x)
	case Report:
		m.report(x)
	case CatchUp:
		m.catchUp(x)
	case Handover:
		m.handover(x)
	case Ask:
		m.command(x.Command)
	case Hello:
		m.hello(from, x)
	case Remember:
		m.remember(from, x)
	case JoinVoter:
		m.joinVoter(from, x)
	case NamedNotice:
		if m.is(FollowBeforeCommit) && x.ClusterState.Version > m.cluster.Version && m.known {
			m.cluster = x.ClusterState
			m.hears(x.ClusterState.Epoch)
		}
	}
}

func (m *machine) ownHeartbeat() Heartbeat {
	own := m.ownSighting()
	cannotStart, onlyAtStart := m.cannotStart()
	return Heartbeat{Epoch: m.heard, Version: m.cluster.Version, Member: m.self(), Leading: m.lead.phase != leadOff,
		Healthy: m.healthy(), Starting: m.starting(), Disk: m.probeOK && m.pg.Headroom, Timeline: own.Timeline, End: own.LSN,
		SelfPromoted: m.selfPromotedTimeline(), CannotStart: cannotStart, OnlyAtStart: onlyAtStart, Pages: m.ownPages(),
		Qualified: m.qualified(), Broken: m.pg.Exists && m.pg.Replayable < m.pg.End, Fetching: m.op.kind == opReclone || m.op.kind == opRewind,
		Voter: m.voter.id, VoterIndex: m.voter.index, RaftVoters: m.voter.inRaft, Received: m.pg.Received, Replayed: m.pg.Replayed, Seen: m.seen,
		ReportsBlocked: true, Listening: m.pg.Running && !m.pg.Foreign && m.refuses == RefusesNone, Blocked: m.ownBlocked(), HasSuccessor: m.hasSuccessor(),
		Problem: m.ownProblem(), NotStreaming: m.pg.Exists && !m.pg.Primary && m.pg.Upstream == "", Restart: m.restart.turn, Draining: m.now < m.drainUntil,
		Unpolled: !m.pgKnown && !m.cfg.Witness && m.probeOK, Overloaded: m.overloaded(), ListenQueuesFree: m.overloaded() && m.overload.load.ListenQueuesFree,
		Space: m.pg.Space, DiskFull: m.pg.DiskFull, Incompatible: m.pg.Incompatible, DiskHangs: m.overload.diskHangs, DeposedInVain: m.deposedInVain(),
		SwitchedForDamage: m.switchedForDamage}
}

func (m *machine) sendHeartbeats() {
	hb := m.ownHeartbeat()
	for _, p := range m.cfg.Peers {
		m.emit(Send{To: p, Message: hb})
	}
}

// healthy is what the primary's agent says first-hand of its Postgres.
func (m *machine) healthy() bool {
	if m.cfg.Witness {
		return true
	}
	if !m.probeOK || m.now < m.lead.broken || m.yieldsForSpace() || m.yieldsForLinks() || m.misses(m.promise) {
		return false
	}
	return m.pg.Running || m.announced()
}

// misses reports whether this standby has long been unable to read the outcome of an election.
// If it was elected, it will never know.
func (m *machine) misses(election Epoch) bool {
	return m.alarms.has(alarm.NoQuorum) && !m.pg.Primary && election > m.cluster.Epoch
}

// announced says that our Postgres is down, or comes up, because somebody wanted that.
func (m *machine) announced() bool { return m.hand.announced(m.now) || m.now < m.startBy }

// starting says that Postgres recovers. A promotion is not counted: it is what
// others would begin anew.
func (m *machine) starting() bool {
	return m.refuses == RefusesStarting && m.pg.Running && m.op.kind != opPromote && !m.announced()
}

// qualified says whether this node's directory could be promoted. One that is being
// replaced or rewound may be another one by the time that somebody names it.
func (m *machine) qualified() bool {
	n, _ := m.cluster.Node(m.cfg.Self)
	remade := m.op.kind == opReclone || m.op.kind == opRewind
	return !remade && !m.hasGivenUpWAL() && m.pg.Exists && m.pg.Replayable >= m.pg.End && !m.pg.Inconsistent && !n.NoFailover && !n.Fenced && !m.cfg.Witness && m.probeOK && m.disk.Incarnation == m.pg.Incarnation
}

func (m *machine) heartbeat(from NodeID, hb Heartbeat) {
	p := m.peer(from)
	if p == nil {
		return
	}
	if p.heard && p.hb.Member == hb.Member && hb.End > p.hb.End {
		p.grewAt, p.grew = m.now, true
	}
	n, _ := m.cluster.Node(from)
	switch {
	case hb.Healthy, n.Fenced: // a person keeps it down: it is given its time once he no longer does
		p.sickAt = 0
	case p.sickAt == 0:
		p.sickAt = max(m.now, 1)
	}
	switch {
	case !hb.Starting:
		p.startAt = 0
	case p.startAt == 0:
		p.startAt = max(m.now, 1)
	}
	if hb.Listening && !p.hb.Listening {
		p.postgres.failures, p.probed = 0, false
	}
	if p.silentAt > p.heardAt {
		p.starvedAt = m.now
	}
	p.heard, p.heardAt, p.hb = true, m.now, hb
	if hb.Voter != 0 {
		if p.voterID != hb.Voter {
			p.voterID, p.voterIdx = hb.Voter, 0
		}
		p.voterIdx = max(p.voterIdx, hb.VoterIndex)
	}
	m.hears(hb.Epoch)
	m.version = max(m.version, hb.Version)
	if !hb.Fetching { // what a rewind copies may not be on the source's disk yet
		m.sees(Sighting{hb.Member, hb.Timeline, hb.End})
	}
	for _, s := range hb.Seen {
		m.sees(s)
	}
}

// observe takes in a look at the local instance.
func (m *machine) observe(pg Postgres) {
	switch {
	case !pg.Running:
		m.refuses = RefusesNone
	case m.pgKnown && !m.pg.Running: // until a probe has told otherwise
		m.refuses, m.refusesAt = RefusesStarting, m.now
	}
	if !m.pg.DiskFull {
		m.spaceAt = m.now
	}
	if m.pg.Space != SpaceReserve {
		m.aboveReserveAt = m.now
	}
	m.noSpace = pg.NoSpace || m.noSpace && pg.DiskFull
	if m.pgKnown && pg.Upstream != "" && pg.End > m.pg.End {
		m.receivedAt = m.now
	}
	m.pg, m.pgKnown = pg, true
	if pg.Made != 0 { // told each time: the answer to a Reclone may come when nobody waits for it any more
		m.disk.Incarnation = pg.Made
	}
	if !pg.Exists {
		return
	}
	if m.op.kind != opRewind {
		m.sees(m.ownSighting())
	}
	for _, s := range pg.Senders {
		if s.Named && pg.Primary {
			m.sees(Sighting{s.Member, timelineAt(pg.History, s.Flush), s.Flush})
		}
	}
	m.linksSeen()
}
