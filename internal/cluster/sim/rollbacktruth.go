package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file checks what a rollback may give up, and that it stays given up.

func inWAL(wal []rec, lsn int, uid uint64) bool { return lsn <= len(wal) && wal[lsn-1].uid == uid }

// checkRollbackStep checks a committed write. It runs before the checks of a naming.
func (w *World) checkRollbackStep(old, now cluster.ClusterState) {
	was, b := old.Rollback, now.Rollback
	if was.Phase == b.Phase {
		return
	}
	w.logf("state: rollback %s %s", b.Phase, b.Reason)
	switch {
	case b.Phase == cluster.RollbackStopping && !slices.Contains(w.truth.shown[b.Copies[0].Incarnation], w.truth.ended):
		w.fail("a rollback begins with a confirmation from before another one ended")
	case b.Phase == cluster.RollbackStarting:
		w.checkCopiesExist(now)
		w.checkCarriedStored(old, now)
		w.giveUp(w.truth.wal[now.Primary.Incarnation])
	}
	if primary, _ := now.Node(now.Primary.Node); b.Phase == cluster.RollbackStopping && !primary.Fenced {
		w.truth.carries[b.Since] = nil
	}
	if was.Phase == cluster.RollbackStopping {
		w.truth.ended++
	}
}

func (w *World) checkCopiesExist(now cluster.ClusterState) {
	for _, m := range append([]cluster.Member{now.Primary}, now.S...) {
		if n := w.find(m.Node); n.restoredCopy() != m && n.disk.Incarnation != 0 { // otherwise its disk was just wiped
			w.fail("a rollback elects a copy that %s does not have", m.Node)
		}
	}
}

// giveUp sorts all acknowledged commits into those of the kept history and the rest, which the archive must have.
func (w *World) giveUp(kept []rec) {
	t := &w.truth
	all := slices.Concat(t.acks, t.givenUp)
	t.acks, t.givenUp, t.kept = nil, nil, kept
	for _, a := range all {
		switch {
		case inWAL(kept, a.lsn, a.uid):
			t.acks = append(t.acks, a)
		case slices.ContainsFunc(t.archived, func(wal []rec) bool { return inWAL(wal, a.lsn, a.uid) }):
			t.givenUp = append(t.givenUp, a)
			w.excuse(ExcuseRollback)
		default:
			w.fail("a rollback gives up the acknowledged record %d of timeline %d, which the archive lacks", a.lsn, a.tl)
		}
	}
	if len(t.archived) > 0 {
		t.replaced = append(t.replaced, t.archived[len(t.archived)-1])
	}
}

// rolledBack reports whether a rollback has given up a record.
func (w *World) rolledBack(lsn int, uid uint64) bool {
	return !inWAL(w.truth.kept, lsn, uid) && slices.ContainsFunc(w.truth.replaced, func(wal []rec) bool { return inWAL(wal, lsn, uid) })
}

// checkNewHistory checks that an elected member has no commit that was given up.
func (w *World) checkNewHistory(m cluster.Member) {
	p := &w.find(m.Node).pg
	if w.has(m) && slices.ContainsFunc(w.truth.givenUp, func(a ack) bool { return p.holds(a.lsn, a.uid) }) {
		w.fail("%s is elected with commits that a rollback gave up", m.Node)
	}
}

// checkRollbackEnds checks that a rollback finishes or is abandoned after the faults, and that no
// member stays on the old history.
func (w *World) checkRollbackEnds() {
	unfinished := func() bool {
		r := w.state()
		return r.Rollback.Active() || slices.ContainsFunc(r.Nodes, func(n cluster.Node) bool {
			p := &w.find(n.ID).pg
			return !n.Leaving && p.exists && r.GaveUp(p.hist, cluster.LSN(len(p.wal)))
		})
	}
	for end := w.now + calmLimit; w.broken == "" && unfinished(); w.until(w.now + 500) {
		if e := w.outageExcuse(); e != "" {
			w.excuse(e)
			return
		}
		if w.now >= end {
			w.fail("the rollback stays in phase %s, or a member on the old history, although faults are over: %s", w.state().Rollback.Phase, w.why())
		}
	}
}
