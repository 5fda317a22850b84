package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file limits what is excused for a disk that lost flushed WAL: the records that it lost,
// and its part in elections until it is back at its former position.

// lostFlush is what one data directory has lost.
type lostFlush struct {
	records []uint64
	end     place // the furthest that it had reached
}

func (n *node) member() cluster.Member { return cluster.Member{Node: n.id, Incarnation: n.pg.inc} }

// has reports whether m is the data directory that its node has now.
func (w *World) has(m cluster.Member) bool {
	p := &w.find(m.Node).pg
	return p.exists && p.inc == m.Incarnation
}

// loseFlushed cuts n's WAL back, although it was flushed.
func (w *World) loseFlushed(n *node, keep int) {
	w.noteLost(n.member(), n.pg.wal, keep)
	n.pg.truncate(keep)
}

// noteLost records that m had wal, and has kept only its first records.
func (w *World) noteLost(m cluster.Member, wal []rec, keep int) {
	if keep >= len(wal) {
		return
	}
	l := w.truth.lost[m]
	for _, r := range wal[keep:] {
		l.records = append(l.records, r.uid)
	}
	end := place{wal[len(wal)-1].tl, len(wal)}
	if l.end.before(end) {
		l.end = end
	}
	w.truth.lost[m] = l
}

// amnesiac reports whether m is still behind a position that it had flushed.
func (w *World) amnesiac(m cluster.Member) bool {
	n := w.find(m.Node)
	return w.has(m) && place{n.tl(), n.pg.durable}.before(w.truth.lost[m].end)
}

// lacking counts the members that exist and lack a record. It leaves out those whose disks lost
// that very record, and counts the excuse if they would have made the number reach limit.
func (w *World) lacking(members []cluster.Member, lsn int, uid uint64, limit int) int {
	lack, lost := 0, 0
	for _, m := range members {
		switch {
		case !w.has(m) || w.find(m.Node).pg.holds(lsn, uid):
		case slices.Contains(w.truth.lost[m].records, uid):
			lost++
		default:
			lack++
		}
	}
	if lack < limit && lack+lost >= limit {
		w.excuse(ExcuseLostFlush)
	}
	return lack
}

// lacks is lacking for one member and an acknowledged record.
func (w *World) lacks(m cluster.Member, a ack) bool {
	return w.lacking([]cluster.Member{m}, a.lsn, a.uid, 1) > 0
}

// reportedLess reports whether r shows less than its member had once flushed.
func (w *World) reportedLess(r cluster.Report) bool {
	return place{r.History[len(r.History)-1].Timeline, int(r.End)}.before(w.truth.lost[r.Member].end)
}
