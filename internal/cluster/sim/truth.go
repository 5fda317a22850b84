package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// truth is what an observer who sees everything knows.
type truth struct {
	modeRequested bool // a person has asked for a mode
	electingAt    ms   // when the last election began

	acks    []ack // acknowledged to clients and not forgiven
	content map[place]uint64
	first   int // acknowledgements since calm began
	lost    map[cluster.Member]lostFlush
	spent   cluster.Timeline
	rest    map[proposal][]cluster.Report // what a naming rests on

	consents []cluster.Command // the confirmations of forced failovers
	mustKeep map[*cluster.Announcement]archived
	forced   []forcedFailover

	confirmed [8]cluster.Sighting // see checkConfirmed
	promised  [8]cluster.Epoch    // when the agent started

	rollbackTruth
	archive archive

	cloned   [8]bool // the node has completed a clone
	rivalFor [8]int  // see checkOneWritable
}

type proposal struct{ process, id uint64 }

type ack struct {
	lsn int
	tl  cluster.Timeline
	uid uint64
	at  ms
}

type place struct {
	tl  cluster.Timeline
	lsn int
}

func (p place) before(q place) bool { return p.tl < q.tl || p.tl == q.tl && p.lsn < q.lsn }

func (w *World) state() cluster.ClusterState {
	c := w.raft.committed
	return c[len(c)-1].reg
}

// content checks that (timeline, LSN) names one record in the whole cluster.
func (w *World) content(r rec, lsn int) {
	at := place{r.tl, lsn}
	if old, ok := w.truth.content[at]; ok && old != r.uid {
		w.fail("timeline %d has two records at %d", r.tl, lsn)
		return
	}
	w.truth.content[at] = r.uid
}

func (n *node) content(r rec, lsn int) {
	if !n.rival() {
		n.w.content(r, lsn)
	}
}

// acked is a client's COMMIT returning without a warning.
func (w *World) acked(n *node, lsn int, uid uint64) {
	w.checkRequired(n, lsn)
	if n.rival() {
		w.excuse(ExcuseSecondHistory) // see checkOneWritable
		return
	}
	a := ack{lsn, n.pg.wal[lsn-1].tl, uid, w.now}
	if slices.ContainsFunc(w.truth.forced, func(f forcedFailover) bool { return n.pg.epoch < f.epoch && w.givenUp(f, a) }) {
		return // by a primary that a person has deposed
	}
	if w.rolledBack(lsn, uid) { // a former primary tells its client late
		return
	}
	w.truth.acks = append(w.truth.acks, a)
	n.ship(lsn)
	w.Cover.Acked++
	if w.calm {
		w.truth.first++
	}
	r := w.state()
	if !r.Electing() && w.lacks(r.Primary, a) {
		w.fail("%s acknowledged %d, which the primary %s does not hold", n.id, lsn, r.Primary.Node)
	}
	w.quorums(r, w.truth.acks[len(w.truth.acks)-1:])
}

// quorums checks by counting that every promotion quorum of S would hold acks:
// fewer than R existing members lack each of them.
func (w *World) quorums(r cluster.ClusterState, acks []ack) {
	need, ok := r.Quorum()
	if !ok {
		for _, a := range acks {
			if w.lacks(r.Primary, a) {
				w.fail("S is empty and %s lacks the acknowledged %d", r.Primary.Node, a.lsn)
				return
			}
		}
		return
	}
	for _, a := range acks {
		lack := w.lacking(r.S, a.lsn, a.uid, need)
		if lack >= need {
			w.fail("%d members of S lack the acknowledged record %d of timeline %d, and %d may promote", lack, a.lsn, a.tl, need)
			return
		}
	}
}

// stateChanged checks a committed write.
func (w *World) stateChanged(e entry) {
	c := w.raft.committed
	if len(c) < 2 {
		return
	}
	old, now := c[len(c)-2].reg, e.reg
	if !e.ok || now.Version == old.Version {
		return
	}
	if now.Epoch < old.Epoch || now.Version != old.Version+1 || now.Named < old.Named {
		w.fail("the register went back: epoch %d to %d", old.Epoch, now.Epoch)
	}
	w.checkRollbackStep(old, now)
	w.checkModeRaise(old, now)
	if now.Named > old.Named && now.Primary != old.Primary || now.Timeline != old.Timeline {
		w.named(old, now, w.truth.rest[proposal{e.process, e.id}])
	}
	if !sameMembers(old.S, now.S) || old.K != now.K {
		w.logf("state: S = %s, k = %d", members(now.S), now.K)
		w.quorums(now, w.truth.acks)
		for _, s := range now.S {
			if n, ok := now.Node(s.Node); ok && n.Reader {
				w.fail("S names %s, a reader", s.Node)
			}
		}
	}
	w.checkNewVotes(old, now)
	w.checkUpgradeStep(old, now)
	if len(now.Nodes) != len(old.Nodes) {
		w.logf("state: %d nodes", len(now.Nodes))
	}
	if now.Epoch > old.Epoch && now.Electing() {
		w.logf("state: epoch %d, an election", now.Epoch)
		if !old.Electing() {
			w.truth.electingAt = w.now
		}
		_, forced := w.consentFor(now.Epoch)
		if len(now.S) == 0 && !forced {
			w.fail("an election began although S is empty")
		}
	}
	w.checkSSN()
}

// named checks a naming when it commits.
func (w *World) named(old, now cluster.ClusterState, rest []cluster.Report) {
	w.logf("state: %s is named in epoch %d, on timeline %d", now.Primary.Node, now.Named, now.Timeline)
	if now.Timeline != old.Timeline {
		if now.Timeline <= w.truth.spent {
			w.fail("timeline %d is allocated twice", now.Timeline)
		}
		w.truth.spent = max(w.truth.spent, now.Timeline)
	}
	for _, r := range rest {
		if old.Electing() && r.Epoch != old.Epoch {
			w.fail("the election of epoch %d rests on a report of %s from epoch %d", old.Epoch, r.Member.Node, r.Epoch)
		}
	}
	w.checkNewHistory(now.Primary)
	last := now.Chain[len(now.Chain)-1]
	forced := last.Forced && last.Epoch == now.Named
	if forced {
		w.forgive(now)
	}
	for _, a := range w.truth.acks {
		if w.lacks(now.Primary, a) { // if its disk has lost the record, clientsAllowed checks that it does not serve
			w.fail("%s is named in epoch %d and lacks the acknowledged record %d of timeline %d", now.Primary.Node, now.Named, a.lsn, a.tl)
			return
		}
	}
	if forced {
		return // a member that cannot be promoted may have reported more
	}
	w.checkSoundFirst(old, now, rest)
	fork, ok := now.Fork()
	for _, r := range rest {
		if !ok || !old.InS(r.Member) || now.Timeline == old.Timeline {
			continue
		}
		if p, common, _ := reported(old.Chain, r); common > len(now.Chain)-1 || p.LSN > fork {
			w.fail("%s reported %d of epoch %d, beyond the fork %d", r.Member.Node, p.LSN, p.Epoch, fork)
		}
	}
}

// checkSSN checks every SSN in force at the elected primary: within S and no
// weaker than k, unless S is empty.
func (w *World) checkSSN() {
	r := w.state()
	if r.Electing() || len(r.S) == 0 {
		return
	}
	n := w.find(r.Primary.Node)
	p := &n.pg
	if n.rival() || !p.running || !p.primary || p.inc != r.Primary.Incarnation || p.epoch != r.Named {
		return
	}
	check := func(x cluster.SSN, where string) {
		if x.K > len(x.Names) {
			return // nobody can satisfy it
		}
		if x.K < r.K {
			w.fail("%s of %s waits for %d, the register says %d", where, n.id, x.K, r.K)
		}
		for _, m := range x.Names {
			if !r.InS(m) {
				w.fail("%s of %s waits for %s, which is not in S", where, n.id, m.Node)
			}
		}
	}
	if p.open && !p.defined {
		w.fail("commits on %s do not wait at all", n.id)
	}
	check(p.pmSSN, "the postmaster")
	for _, s := range p.senders {
		if !s.dead {
			check(s.ssn, "a walsender")
		}
	}
}

// clientsAllowed checks what the first client would read.
func (w *World) clientsAllowed(n *node) {
	p := &n.pg
	if !p.open || !p.running || !p.primary || n.rival() {
		return
	}
	r := w.state()
	if r.Electing() || r.Primary != (cluster.Member{Node: n.id, Incarnation: p.inc}) {
		return // its clients may read what is old; that is not claimed
	}
	for _, a := range w.truth.acks {
		if !p.holds(a.lsn, a.uid) {
			w.fail("%s lets clients in and lacks the acknowledged record %d", n.id, a.lsn)
			return
		}
	}
	n.checkAdmitsWithCarried(r, len(p.wal))
	if r.InS(r.Primary) {
		w.fail("%s lets clients in while S names it", n.id)
	}
	need, ok := r.Quorum()
	if !ok {
		return
	}
	if p.recovery < 1 {
		return
	}
	lack := w.lacking(r.S, p.recovery, p.wal[p.recovery-1].uid, need)
	if lack >= need {
		w.fail("%s lets clients read what only it holds: %d members of S lack the end of its recovery", n.id, lack)
	}
}

// received checks WAL that a standby takes in: only from whom it was last told
// to follow, in an epoch not below its promise.
func (w *World) received(n *node, r *receiver) {
	if r.backup || r.up.to == n.allowedTo && n.allowed >= n.report.epoch || n.report.member != (cluster.Member{Node: n.id, Incarnation: n.pg.inc}) {
		return
	}
	w.fail("%s takes WAL in epoch %d after its report to epoch %d", n.id, r.up.epoch, n.report.epoch)
}

// discards checks that no member of S loses WAL.
func (w *World) discards(n *node, to int) {
	m := cluster.Member{Node: n.id, Incarnation: n.pg.inc}
	if n.pg.exists && to < n.pg.durable && !n.rival() && w.state().InS(m) {
		w.fail("%s throws WAL away while S names it", n.id)
	}
}

// promises checks that what was promised is still on disk.
func (w *World) promises() {
	for _, n := range w.nodes {
		if n.report.epoch > n.disk.Promise {
			w.fail("%s promised epoch %d and has %d on disk", n.id, n.report.epoch, n.disk.Promise)
		}
	}
}

func sameMembers(a, b []cluster.Member) bool { return slices.Equal(a, b) }

func sameSSN(a, b cluster.SSN) bool { return a.K == b.K && slices.Equal(a.Names, b.Names) }

func members(s []cluster.Member) string {
	if len(s) == 0 {
		return "nobody"
	}
	out := ""
	for i, m := range s {
		if i > 0 {
			out += ", "
		}
		out += string(m.Node)
	}
	return "{" + out + "}"
}
