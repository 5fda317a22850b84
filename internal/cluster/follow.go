package cluster

import (
	"slices"
	"time"
)

// This file makes a node follow the named primary, rebuilding its directory
// where that cannot be done otherwise.

type following struct {
	epoch   Epoch // the epoch for which Follow was asked; 0: none
	rewinds int   // that failed, one after the other
	clones  int   // that failed
	retryAt time.Duration
	failed  Epoch         // whose primary a rebuild failed from, which is tried again at retryAt
	loneAt  time.Duration // since when no stream is seen; 0: there is one
	rejects bool          // the last Follow.RejectsClients
}

// later puts the next try off; another primary is tried at once.
func (f *following) later(at time.Duration, e Epoch) { f.retryAt, f.failed = at, e }

// rewindTries is how often a rewind is tried before the directory is cloned: most
// failures are of the moment, as while the new primary is being promoted.
const rewindTries = 3

type rebuild uint8

const (
	rebuildNone rebuild = iota
	rebuildRewind
	rebuildClone
)

// mayFollow says whether the cluster state, as read, names somebody that the
// promise allows us to follow.
func (m *machine) mayFollow() bool {
	n, member := m.cluster.Node(m.cfg.Self)
	return m.known && m.pgKnown && member && !n.Fenced && !m.cluster.Electing() && m.cluster.Primary.Node != m.cfg.Self &&
		m.cluster.Epoch >= m.promise && m.heard <= m.cluster.Epoch
}

func (m *machine) followStep() {
	if m.cfg.Witness {
		return
	}
	if m.rec.epoch != 0 && m.known && m.cluster.Named >= m.rec.epoch {
		m.rec, m.cutWell = recruiting{}, false // that election is over
	}
	if m.mayFollow() && (m.op.kind == opRewind || m.op.kind == opReclone) && (m.op.from != m.cluster.Primary || m.sourceFailed()) {
		m.mark(MarkOtherUpstream)
		m.stop(true) // what it copies from no longer leads, and may never answer again
	}
	if !m.mayFollow() || m.op.id != 0 || m.destroyV != 0 || m.overload.shedding {
		return
	}
	if m.awaitsWALScan() {
		return
	}
	if want := m.wantsRebuild(); want != rebuildNone {
		if m.mayRebuild() || m.is(RecloneInS) {
			m.askRebuild(want)
			return
		}
		m.mark(MarkRebuildRefused)
		if m.astray() { // it cannot follow as it is: the primary takes us out of S first
			if m.selfPromoted() && !m.cluster.InS(m.self()) || m.cluster.Mode == Required && (m.cluster.K > 1 || !m.cluster.InS(m.cluster.Primary)) {
				m.announceRebuild() // it may wait for our confirmation, and cannot know that none can come
			}
			return
		}
		m.announceRebuild() // and it goes on confirming until it is out of S
	}
	if m.standsAside() {
		if m.pg.Running {
			m.stop(true) // a clean stop needs space
		}
		return
	}
	if m.follow.epoch != m.cluster.Epoch || !m.pg.Running || m.follow.rejects && !m.awaitsCarried() {
		if m.now < m.follow.retryAt {
			return
		}
		if id := m.begin(opFollow); id != 0 {
			m.follow.epoch, m.follow.rejects = m.cluster.Epoch, m.awaitsCarried()
			m.mark(MarkFollow)
			m.emit(Follow{ID: id, Upstream: m.cluster.Primary, Epoch: m.cluster.Epoch, Name: m.self(), RejectsClients: m.follow.rejects})
		}
		return
	}
	switch {
	case m.pg.Upstream != "":
		m.follow.loneAt = 0
	case m.follow.loneAt == 0:
		m.follow.loneAt = max(m.now, 1)
	case m.now-m.follow.loneAt > m.cfg.Timing.Retry:
		m.follow.epoch, m.follow.loneAt = 0, 0 // the reload may not have acted: ask again
	}
	m.standbySSN()
}

// awaitsWALScan reports whether a stopped directory cannot be judged yet. A new one would be replaced
// for nothing, and a former primary may have written WAL since it was last seen.
func (m *machine) awaitsWALScan() bool {
	unread := m.pg.AtLeast && !m.pg.Running && !m.pg.NeedsClone
	return unread && (len(m.pg.History) == 0 || m.pg.Primary)
}

// standbySSN keeps the permit of a member that may be promoted within S, so
// that it acts from its first commit on.
func (m *machine) standbySSN() {
	if !m.cluster.InS(m.self()) {
		return
	}
	if x := m.steady(); !m.sync.is(x) {
		m.setSSN(x)
	} else {
		m.retrySSN()
	}
}

// astray says whether the directory can follow nobody as it is.
func (m *machine) astray() bool {
	_, common, diverged := m.locateSelf()
	return common == 0 || diverged
}

// mayRebuild says whether the directory may be thrown away, by the cluster state as
// last read: S does not name it, and cannot come to name it meanwhile. It could,
// while it streams well; so then the cluster state has to say first that it is to be
// rebuilt, and no primary adds such a member.
func (m *machine) mayRebuild() bool {
	if !m.pg.Exists {
		return true
	}
	n, _ := m.cluster.Node(m.cfg.Self)
	return !m.cluster.InS(m.self()) && (n.Reinit || n.Rebuild || m.astray() && !m.selfPromoted()) // it may have streamed until just now
}

// announceRebuild has the cluster state say that this directory is to be rebuilt once
// the rest of S is enough.
func (m *machine) announceRebuild() {
	n, _ := m.cluster.Node(m.cfg.Self)
	if n.Reinit && !m.astray() || n.Rebuild || m.now < m.askedAt || len(m.orders) > 0 {
		return
	}
	m.askedAt = m.now + m.cfg.Timing.Retry
	m.orders = append(slices.Clip(m.orders), Command{Kind: rebuildSelf, Node: m.cfg.Self})
}

// wantsRebuild says how the directory is to be rebuilt, if at all.
func (m *machine) wantsRebuild() rebuild {
	need := m.needsRebuild()
	if m.rebuildsForDamage() || need == rebuildRewind && m.avoidsRewind() {
		return rebuildClone
	}
	return need
}

// needsRebuild says what has to be done to the directory before it can follow.
func (m *machine) needsRebuild() rebuild {
	if !m.pg.Exists || m.disk.Incarnation != m.pg.Incarnation {
		return rebuildClone
	}
	if n, _ := m.cluster.Node(m.cfg.Self); n.Reinit && !m.rebuilt {
		return rebuildClone
	}
	_, common, diverged := m.locateSelf()
	switch {
	case common == 0, m.pg.NeedsClone, m.timelineClashes():
		return rebuildClone
	case diverged && m.follow.rewinds >= rewindTries:
		return rebuildClone
	case diverged:
		return rebuildRewind
	case m.pg.Replayable < m.pg.End:
		return rebuildClone
	}
	return rebuildNone
}

// askRebuild has the wish confirmed by a read that began after it: WAL of a
// member of S is never thrown away.
func (m *machine) askRebuild(r rebuild) {
	if m.now < m.askedAt || m.now < m.follow.retryAt && m.follow.failed == m.cluster.Epoch {
		return
	}
	if !m.fresh(m.cluster.Primary.Node) {
		return // nothing can be copied from who is silent, and this directory may be needed
	}
	m.askedAt = m.now + m.cfg.Timing.Heartbeat
	m.destroyV, m.destroyR = m.id(), r
	m.emit(ReadState{ID: m.destroyV, Local: m.is(LocalRead)})
}

func (m *machine) destroyConfirmed() {
	if !m.mayFollow() || m.op.id != 0 || m.wantsRebuild() != m.destroyR {
		return
	}
	if m.cluster.Rollback.Phase == RollbackStopping { // a clone discards the restored copy
		return
	}
	if !m.mayRebuild() && !m.is(RecloneInS) {
		return
	}
	if m.destroyR == rebuildRewind {
		if id := m.begin(opRewind); id != 0 {
			m.mark(MarkRewind)
			m.op.from = m.cluster.Primary
			m.emit(Rewind{ID: id, Upstream: m.cluster.Primary})
		}
		return
	}
	source, ok := m.cloneSource()
	if !ok {
		return
	}
	if m.rebuildsForDamage() && !m.settled() { // an earlier write of ours may yet withdraw Rebuild
		m.settle()
		return
	}
	if id := m.begin(opReclone); id != 0 {
		m.mark(MarkReclone)
		x := Reclone{ID: id, Upstream: m.cluster.Primary, Name: Member{Node: m.cfg.Self}, ForDamage: m.needsRebuild() == rebuildNone}
		if _, common, diverged := m.locateSelf(); m.pg.Exists && common != 0 {
			x.OnChain = !diverged && !m.timelineClashes()
		}
		if source != x.Upstream {
			x.Source = source
		}
		m.op.from, m.op.source = x.Upstream, x.Source.Node
		m.emit(x)
	}
}
