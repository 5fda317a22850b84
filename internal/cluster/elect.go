package cluster

import (
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file is the raft leader's part: suspect, raise the epoch, recruit, name.
// It never proposes S or k.

type election struct {
	epoch    Epoch
	since    time.Duration
	reports  []Report
	sentAt   time.Duration
	hint     NodeID
	hintFor  Epoch // the epoch that the hint wants to end
	hintAt   time.Duration
	vetoAt   time.Duration
	nextAt   time.Duration
	tries    int
	force    *Announcement // a person accepted this loss
	forceFor Epoch
	forceCmd uint64
	replay   archiveReplay
	calmAt   time.Duration // since when the primary has been well and elsewhere
	named    time.Duration // when the last election ended

	outrankedAt, unheardAt, yieldAt time.Duration // see yieldLeadership
}

// amnesiaShown is how long the alarm stays once the member is synchronous again.
const amnesiaShown = time.Hour

// endAmnesia ends the alarm once each member that lost WAL was rebuilt, removed or has caught up.
// The agent still shows the alarm after this node has lost the Raft leadership, so a follower ends it too.
func (m *machine) endAmnesia() {
	unresolved := func(x Member) bool {
		_, member := m.cluster.Node(x.Node)
		hb, heard := m.latest(x.Node)
		rebuilt := heard && hb.Member.Incarnation != 0 && hb.Member != x
		return member && !rebuilt && (!m.cluster.InS(x) || m.now-m.amnesiaAt < amnesiaShown)
	}
	if len(m.amnesiacs) > 0 && !slices.ContainsFunc(m.amnesiacs, unresolved) {
		m.amnesiacs = nil
		m.alarms = m.alarms.with(alarm.Amnesiac, false)
		m.emit(Alarm{Kind: alarm.Amnesiac, Resolved: true})
	}
}

func (m *machine) electStep() {
	if m.known && !m.cluster.Electing() {
		m.endAmnesia()
	}
	if !m.leader || !m.ready || !m.known {
		return
	}
	m.yieldLeadership()
	if m.cluster.Electing() {
		m.runElection()
		return
	}
	if m.elect.epoch != 0 {
		old := m.elect.reports
		m.elect = election{nextAt: m.now + m.cfg.Timing.Retry, tries: m.elect.tries, named: m.now}
		if m.is(StaleReport) {
			m.elect.reports = old
		}
		m.alarm(alarm.NoPromotion, false, "")
	}
	switch {
	case m.prop.id != 0 || m.now < m.elect.nextAt:
	case m.elect.force != nil && m.elect.forceFor == m.cluster.Epoch+1:
		m.beginForced()
	case m.hinted():
		m.raiseEpoch("switchover to " + string(m.elect.hint))
	case m.suspects():
		if m.cluster.Primary.Node == m.cfg.Self && !m.probeOK {
			m.elect.nextAt = m.now + m.cfg.Timing.Retry
			m.emit(TransferLeadership{}) // a write to the cluster state would hang on this disk too
			return
		}
		m.raiseEpoch("start election, primary is unresponsive")
	default:
		if m.now-m.elect.named > m.cfg.Timing.Veto {
			m.elect.tries = 0
		}
		m.finishLeaving()
		m.giveLeadership()
		if m.is(LeaderEditsS) {
			m.editS()
		}
	}
}

// hinted says whether a switchover waits for its election: lately, or the old
// primary has gone on by itself; and not while only it may lead.
func (m *machine) hinted() bool {
	return m.elect.hint != "" && m.elect.hintFor == m.cluster.Epoch && m.now-m.elect.hintAt <= m.cfg.Timing.Handover &&
		slices.ContainsFunc(m.cluster.S, func(s Member) bool { return s.Node == m.elect.hint })
}

// suspects says whether the primary should be replaced, and can be.
func (m *machine) suspects() bool {
	n, known := m.cluster.Node(m.cluster.Primary.Node)
	if m.cluster.Paused || known && n.Fenced || m.awaitsRestoredPrimary() {
		return false
	}
	if len(m.cluster.S) == 0 && !m.is(BumpWhileDegraded) {
		return false // only this primary may lead: raising the epoch would only stop it
	}
	if !m.suspicious() {
		m.elect.vetoAt = 0
		return false
	}
	if m.vetoed() || m.backingOff() {
		return false
	}
	return m.couldElect(m.cfg.Self)
}

// suspicious is silence without other signs of life, or bad news first-hand that lasts longer than a
// restart in place would take.
func (m *machine) suspicious() bool {
	t := m.cfg.Timing
	if m.cluster.Primary.Node == m.cfg.Self {
		switch {
		case m.pg.Incarnation != m.cluster.Primary.Incarnation:
			m.deadAt = 0
			return m.pgKnown
		case m.healthy():
			m.deadAt = 0
			return m.starting() && m.now-m.refusesAt > t.Grace && m.successor()
		case m.deadAt == 0:
			m.deadAt = max(m.now, 1)
		}
		return m.now-m.deadAt > t.Grace && !m.everyDiskIsFull()
	}
	p := m.peer(m.cluster.Primary.Node)
	if p == nil {
		return true
	}
	if !p.heard {
		return m.now > t.Suspect && !m.awaitsFirstHeartbeat(*p)
	}
	if !m.fresh(p.id) {
		return !m.alive(p.id)
	}
	if p.hb.Unpolled && m.recently(p.sickAt) {
		return false
	}
	if p.hb.Member != m.cluster.Primary {
		return p.hb.Member.Incarnation != 0 || p.hb.Version >= m.cluster.Version
	}
	if m.everyDiskIsFull() {
		return false
	}
	// Who was just named may have to start its Postgres first.
	return p.sickAt != 0 && m.now-max(p.sickAt, m.elect.named) > t.Grace || p.startAt != 0 && m.now-p.startAt > t.Grace && m.successor()
}

// successor says whether a member of S serves now and could be promoted: then it
// is quicker than a primary that recovers. Where all have to recover, it is not.
func (m *machine) successor() bool {
	if m.electionsOnlyRestart() {
		return false
	}
	for _, s := range m.cluster.S {
		if s.Node == m.cfg.Self {
			if m.healthy() && m.qualified() && m.refuses == RefusesNone {
				return true
			}
			continue
		}
		p := m.peer(s.Node)
		if p != nil && m.fresh(s.Node) && p.hb.Member == s && p.hb.Healthy && p.hb.Qualified && !p.hb.Starting {
			return true
		}
	}
	return false
}

// vetoed says whether a standby's WAL is seen to grow; that holds an election
// up for a bounded time. Open connections are no evidence.
func (m *machine) vetoed() bool {
	t := m.cfg.Timing
	if m.elect.vetoAt != 0 && m.now-m.elect.vetoAt > t.Veto {
		return false
	}
	for _, s := range m.cluster.S {
		p := m.peer(s.Node)
		if p != nil && p.grew && s.Node != m.cluster.Primary.Node && m.now-p.grewAt <= t.Heartbeat && m.fresh(s.Node) {
			m.mark(MarkVeto)
			if m.elect.vetoAt == 0 {
				m.elect.vetoAt = max(m.now, 1)
			}
			return true
		}
	}
	return false
}

// raiseEpoch ends the epoch: whoever led it can no longer change S.
func (m *machine) raiseEpoch(why string) {
	m.elect.tries++
	m.mark(MarkBump)
	m.elect.nextAt = m.now + m.cfg.Timing.Retry*time.Duration(min(m.elect.tries, 4))
	if m.is(NoRecruit) {
		m.nameUnrecruited()
		return
	}
	next := m.cluster
	next.Epoch++
	m.propose(propBump, next, why)
}

// giveLeadership keeps the cluster state's leadership with the primary, so that the
// loss of one host costs one election. A busy primary would only lose it again, and one that is
// still being promoted needs a leader to open, which a transfer among slow hosts could cost.
func (m *machine) giveLeadership() {
	p := m.peer(m.cluster.Primary.Node)
	well := p != nil && m.fresh(p.id) && p.hb.Healthy && p.hb.Disk && p.hb.Voter != 0 && m.linkedToMajority(p.id, "") && !m.busy(p.id)
	if promoting := m.cluster.InS(m.cluster.Primary); !well || promoting && m.busy(m.cfg.Self) {
		m.elect.calmAt = 0
		return
	}
	if m.elect.calmAt == 0 {
		m.elect.calmAt = max(m.now, 1)
	}
	if m.now-m.elect.calmAt > 2*m.cfg.Timing.Suspect {
		m.elect.calmAt = 0
		m.emit(TransferLeadership{To: p.id})
	}
}

// answering is a peer whose disk answers. Where there is none, all are as busy, and a
// leadership that goes round makes it worse.
func (m *machine) answering() NodeID {
	for _, id := range m.cfg.Peers {
		n, _ := m.cluster.Node(id)
		if p := m.peer(id); p != nil && m.fresh(id) && p.hb.Voter != 0 && (p.hb.Disk || p.hb.Healthy || n.Witness) { // healthy: its disk is nearly full, and answers
			return id
		}
	}
	return ""
}

// runElection recruits until somebody may be named.
func (m *machine) runElection() {
	if m.elect.epoch != m.cluster.Epoch {
		e := election{epoch: m.cluster.Epoch, since: m.now, sentAt: -1, tries: m.elect.tries}
		if m.elect.hintFor == m.cluster.Epoch-1 {
			e.hint = m.elect.hint
			m.mark(MarkHint)
		}
		if m.elect.forceFor == m.cluster.Epoch {
			e.force, e.forceFor, e.forceCmd = m.elect.force, m.elect.forceFor, m.elect.forceCmd
		}
		if m.is(StaleReport) {
			e.reports = m.elect.reports
		}
		m.elect = e
	}
	if m.elect.sentAt < 0 || m.now-m.elect.sentAt >= m.cfg.Timing.Heartbeat {
		m.elect.sentAt = m.now
		m.sendRecruits()
		if m.replaying() {
			m.requestReplay()
		}
	}
	if m.prop.id == 0 {
		m.decide()
	}
}

func (m *machine) sendRecruits() {
	r := Recruit{Epoch: m.cluster.Epoch, Primary: m.cluster.Primary}
	for _, n := range m.cluster.Nodes {
		if n.Witness {
			continue
		}
		inS := slices.ContainsFunc(m.cluster.S, func(s Member) bool { return s.Node == n.ID })
		if !inS && n.ID != m.cluster.Primary.Node && m.elect.force == nil && !m.neededAfterElection(n.ID) {
			continue
		}
		if n.ID == m.cfg.Self {
			m.recruit(n.ID, r)
		} else {
			m.emit(Send{To: n.ID, Message: r})
		}
	}
}

// report takes a recruit's answer. Of another epoch it says nothing about now.
func (m *machine) report(r Report) {
	if !m.leader || r.Epoch != m.elect.epoch && !m.is(StaleReport) {
		return
	}
	for _, s := range r.Seen {
		m.sees(s)
	}
	if m.passesOver(r.Member) || m.elect.replay.outdates(r) {
		return
	}
	reports := dropReports(m.elect.reports, func(x Report) bool { return x.Member.Node == r.Member.Node })
	reports = append(reports, r)
	m.elect.reports = reports
}

func dropReports(s []Report, drop func(Report) bool) []Report {
	out := make([]Report, 0, len(s)+1)
	for _, r := range s {
		if !drop(r) {
			out = append(out, r)
		}
	}
	return out
}

func (m *machine) decide() {
	if len(m.elect.reports) == 0 && m.replaying() {
		return
	}
	if len(m.elect.reports) == 0 {
		m.alarm(alarm.NoPromotion, m.now-m.elect.since > m.cfg.Timing.Retry, "restart election, no standby responded")
		return
	}
	c, awaitsSound := m.preferSound(m.choose(m.elect.reports, m.elect.hint))
	c, wait := m.coverSpares(c)
	if wait || awaitsSound || c.verdict == name && m.awaitsTarget() {
		return
	}
	m.mark([...]Mark{MarkTooFew, MarkName, MarkRename, MarkCatchUp, MarkBlocked}[c.verdict])
	switch c.verdict {
	case rename:
		next := m.cluster
		next.Epoch++
		next.Named = next.Epoch
		m.propose(propName, next, "re-elect the previous primary")
	case name:
		m.proposePrimary(c)
	case catchUp:
		if m.elect.sentAt == m.now {
			m.elect.reports = dropReports(m.elect.reports, func(r Report) bool { return r.Member == c.member }) // it will report anew
			x := CatchUp{Epoch: m.cluster.Epoch, From: c.holder, Until: c.until}
			if c.member.Node == m.cfg.Self {
				m.catchUp(x)
			} else {
				m.emit(Send{To: c.member.Node, Message: x})
			}
		}
	default:
		if m.elect.force != nil {
			m.nameForced()
			return
		}
	}
	stuck := (c.verdict == tooFew || c.verdict == blocked) && m.now-m.elect.since > m.cfg.Timing.Retry
	if stuck && c.verdict == tooFew && !m.alarms.has(alarm.NoPromotion) {
		c.why += "; missing: " + m.unreported()
	}
	m.alarm(alarm.NoPromotion, stuck, c.why)
}

// awaitsTarget reports whether the target of a switchover is alive and has yet to report.
// With k above 1 the other standbys form a quorum without it.
func (m *machine) awaitsTarget() bool {
	e := m.elect
	return e.hint != "" && m.fresh(e.hint) && m.now-e.since < m.cfg.Timing.Grace &&
		!slices.ContainsFunc(e.reports, func(r Report) bool { return r.Member.Node == e.hint })
}

// unreported names the members of S that have not reported in this election.
func (m *machine) unreported() string {
	var names []string
	for _, s := range m.cluster.S {
		if !slices.ContainsFunc(m.elect.reports, func(r Report) bool { return r.Member == s }) {
			names = append(names, string(s.Node))
		}
	}
	if len(names) == 0 {
		return "none with intact WAL"
	}
	return strings.Join(names, ", ")
}

// proposePrimary makes the chosen recruit primary on a timeline never used. S and k stay.
func (m *machine) proposePrimary(c choice) {
	next := m.named(c.member, c.chain, c.fork)
	if c.adopted != 0 {
		m.mark(MarkSelfPromoted)
		next.Nodes = m.recloneDoubtful(c.adopted)
	}
	if m.is(NamingDropsX) {
		next.S = without(next.S, func(x Member) bool { return x == c.member })
	}
	if m.is(TimelineReused) {
		next.Timeline = c.chain[len(c.chain)-1].Timeline + 1
		next.LastTimeline = next.Timeline
		next.Chain = append(slices.Clone(c.chain), Branch{Epoch: next.Epoch, Timeline: next.Timeline, Fork: c.fork})
	}
	if m.propose(propName, next, "elect "+string(c.member.Node)) && m.is(FollowBeforeCommit) {
		next.Version++
		for _, p := range m.cfg.Peers {
			m.emit(Send{To: p, Message: NamedNotice{next}})
		}
	}
}

func (m *machine) named(x Member, chain []Branch, fork LSN) ClusterState {
	next := m.cluster
	for _, r := range m.elect.reports {
		next.LastTimeline = max(next.LastTimeline, lastTimeline(r.History))
	}
	for _, p := range m.peers { // a standby that was promoted by hand may not have reported
		next.LastTimeline = max(next.LastTimeline, p.hb.Timeline, p.hb.SelfPromoted)
	}
	next.LastTimeline = max(next.LastTimeline, lastTimeline(m.pg.History)) + 1
	next.Timeline, next.Named, next.Primary = next.LastTimeline, next.Epoch, x
	replacesRollback := m.throughLastRollback(m.cluster.Chain) > m.throughLastRollback(chain) // whose primary never wrote
	next.Chain = append(slices.Clone(chain), Branch{Epoch: next.Epoch, Timeline: next.Timeline, Fork: fork, Rollback: replacesRollback})
	return next
}

func (m *machine) electProposed(kind propKind, o Outcome) {
	if kind == propBump && o == Conflict {
		m.elect.nextAt = m.now + m.cfg.Timing.Heartbeat
	}
}

// nameForced names the best that can be had, after a person accepted the loss and the archive was
// replayed: never below what was announced. S is emptied: the others may hold anything.
func (m *machine) nameForced() {
	if m.now-m.elect.since < m.cfg.Timing.Suspect || m.replaying() {
		return // whoever is alive should have answered
	}
	var best holder
	chain := m.held(m.elect.reports)
	candidates := slices.DeleteFunc(m.place(m.elect.reports, chain), func(h holder) bool {
		return h.common == 0 || h.diverged || !h.Qualified || h.Replayable < h.pos.LSN
	})
	for _, h := range candidates {
		if best.Member.Node == "" || best.pos.Less(h.pos) || best.pos == h.pos && best.Damaged && !h.Damaged {
			best = h
		}
	}
	if best.Member.Node == "" {
		return
	}
	kept := Point{Timeline: chain[best.common-1].Timeline, End: best.pos.LSN}
	belowAnnounced := kept.before(Point{Timeline: m.elect.force.Timeline, End: m.elect.force.LSN})
	if m.beginReplay(candidates, best, belowAnnounced) {
		return
	}
	if belowAnnounced {
		m.refuseForced()
		return
	}
	next := m.named(best.Member, chain[:best.common], best.pos.LSN)
	m.mark(MarkForced)
	next.Chain[len(next.Chain)-1].Forced = true
	next.S, next.K = nil, 0
	next.Degraded = Degraded{LSN: best.pos.LSN, Wall: m.wall}
	m.propose(propName, next, "elect "+string(best.Member.Node)+" with possible data loss")
}

// refuseForced lets a confirmation expire that cannot be met.
func (m *machine) refuseForced() {
	m.mark(MarkForcedRefused)
	why := "no reachable node has the WAL that was reported as safe"
	if r, _ := m.replayReport(); r.ReplayFailure != "" {
		why = string(r.Member.Node) + " could not replay the archive: " + r.ReplayFailure
	}
	m.answer(m.elect.forceCmd, false, why+"; run the command again for a new estimate")
	if !m.is(RefusedForceStays) {
		m.elect.force = nil
	}
}

// nameUnrecruited is what NoRecruit does: the highest heartbeat is named.
func (m *machine) nameUnrecruited() {
	var best Heartbeat
	for _, s := range m.cluster.S {
		hb := Heartbeat{Member: m.self(), Timeline: lastTimeline(m.pg.History), End: m.pg.End}
		if s.Node != m.cfg.Self {
			hb = m.peer(s.Node).hb
		}
		if hb.Member == s && m.fresh(s.Node) && (best.Member.Node == "" || hb.End > best.End) {
			best = hb
		}
	}
	if best.Member.Node == "" {
		return
	}
	next := m.cluster
	next.Epoch++
	next.LastTimeline++
	next.Timeline, next.Named, next.Primary = next.LastTimeline, next.Epoch, best.Member
	next.Chain = append(slices.Clone(m.cluster.Chain), Branch{Epoch: next.Epoch, Timeline: next.Timeline, Fork: best.End})
	m.propose(propName, next, "elect "+string(best.Member.Node)+" from heartbeats")
}

// editS is what LeaderEditsS does: silent members leave S by the raft leader's hand.
func (m *machine) editS() {
	next := m.cluster
	next.S = without(m.cluster.S, func(x Member) bool { return !m.fresh(x.Node) })
	if len(next.S) < len(m.cluster.S) && len(next.S) >= m.cluster.K {
		m.propose(propAdmin, next, "the leader removes the silent")
	}
}
