package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models the logins and sequences that a rollback carries forward.

// carriedValues is what a member has stored for one rollback.
type carriedValues struct {
	since uint64
	asOf  int // the end of the primary's WAL when they were read
}

func (n *node) saveCarried(since uint64, copies []cluster.Member) {
	if !n.pg.running {
		n.rollbacks.CarriedSaved(since, nil, "Postgres is down")
		return
	}
	values := carriedValues{since, len(n.pg.wal)}
	var savedOn []cluster.NodeID
	n.call(append(n.hostsOf(n.roster.Hosts), n), func(o *node) {
		hasCopy := slices.ContainsFunc(copies, func(m cluster.Member) bool { return m.Node == o.id })
		if hasCopy && !o.diskFull && since >= o.carried.since && !n.w.lifecycleRnd.chance(0.02) {
			o.carried, savedOn = values, append(savedOn, o.id)
		}
	}, func() {
		if n.interrupted() {
			n.w.Cover.Interrupted[change.SaveCarried]++
			return
		}
		n.rollbacks.CarriedSaved(since, savedOn, "")
	})
}

func (n *node) carryForward(x cluster.CarryForward) {
	p := &n.pg
	n.op(x.ID, n.w.delay(), false, func() cluster.Done {
		if !p.running || !p.primary {
			return cluster.Done{}
		}
		if n.carried.since == x.Since && !n.hasCarried(x.Since, len(p.wal)) {
			applied := rec{tl: n.tl(), uid: n.w.uid()}
			n.write(applied, nil)
			p.durable = len(p.wal)
			n.w.truth.carries[x.Since] = append(n.w.truth.carries[x.Since], ack{lsn: len(p.wal), uid: applied.uid})
		}
		return cluster.Done{OK: true}
	})
}

// hasCarried reports whether the WAL up to end applies the values of a rollback.
func (n *node) hasCarried(since uint64, end int) bool {
	return slices.ContainsFunc(n.w.truth.carries[since], func(a ack) bool { return a.lsn <= end && n.pg.holds(a.lsn, a.uid) })
}

// checkCarriedStored checks that each elected copy has values from after the last acknowledged commit.
func (w *World) checkCarriedStored(old, now cluster.ClusterState) {
	if _, carries := w.truth.carries[now.Rollback.Since]; !carries {
		return
	}
	for _, m := range append([]cluster.Member{now.Primary}, now.S...) {
		n := w.find(m.Node)
		if n.restoredCopy() != m { // its disk was just wiped
			continue
		}
		isLater := func(a ack) bool { return a.tl == old.Timeline && a.lsn > n.carried.asOf }
		if n.carried.since != now.Rollback.Since || slices.ContainsFunc(w.truth.acks, isLater) {
			w.fail("a rollback elects the copy of %s, which lacks the last logins and sequences", n.id)
		}
	}
}

// checkAdmitsWithCarried checks a member that admits clients, and has replayed its WAL up to end.
func (n *node) checkAdmitsWithCarried(r cluster.ClusterState, end int) {
	b := r.Rollback
	_, carries := n.w.truth.carries[b.Since]
	forcedSince := slices.ContainsFunc(r.Chain, func(x cluster.Branch) bool { return x.Forced && x.Epoch > b.Epoch })
	if carries && b.Committed() && !forcedSince && !n.hasCarried(b.Since, end) {
		n.w.fail("%s admits clients with the logins and sequences of a rollback's target", n.id)
	}
}
