package cluster

import "slices"

// Confirmed returns a position that all synchronous standbys of this primary have flushed, or
// the only member has. Every later primary has it, unless a person accepts its loss or
// those disks go back in time.
func (r ClusterState) Confirmed(pg Postgres) (s Sighting, ok bool) {
	if !pg.Primary || pg.Incarnation != r.Primary.Incarnation || len(pg.History) == 0 || len(r.S) == 0 && len(r.Nodes) > 1 {
		return s, false
	}
	lsn := pg.End
	for _, m := range r.S {
		i := slices.IndexFunc(pg.Senders, func(x Sender) bool { return x.Named && x.Streaming && x.Member == m })
		if i < 0 {
			return s, false
		}
		lsn = min(lsn, pg.Senders[i].Flush)
	}
	fork, _ := r.Fork()
	return Sighting{r.Primary, r.Timeline, lsn}, lsn > fork && lastTimeline(pg.History) == r.Timeline
}

// LostConfirmed reports whether a directory holds WAL that was confirmed, and that the cluster
// has left behind without anybody's consent.
func (r ClusterState) LostConfirmed(confirmed Sighting, history []Branch, end LSN) bool {
	pos, common, diverged := Locate(r.Chain, history, end)
	if !diverged || common == 0 || r.GaveUp(history, end) || slices.ContainsFunc(r.Chain[common:], func(b Branch) bool { return b.Forced }) {
		return false
	}
	i := slices.IndexFunc(history, func(b Branch) bool { return b.Timeline == confirmed.Timeline })
	return i >= common || i == common-1 && confirmed.LSN > pos.LSN
}

// WentBack reports whether a directory lacks WAL that it had when that was confirmed.
func WentBack(confirmed Sighting, pg Postgres) bool {
	tl := lastTimeline(pg.History)
	return pg.Incarnation == confirmed.Member.Incarnation && (tl < confirmed.Timeline || tl == confirmed.Timeline && pg.End < confirmed.LSN)
}

// GoesOnWithout reports whether a serving cluster lacks what a directory had before it WentBack,
// without anybody's consent. On the same timeline, that directory is still the primary.
// own is the directory before it got WAL from another member. If it started as the primary again,
// it has put new records at the lost positions, so a fork among those proves nothing.
func (r ClusterState) GoesOnWithout(confirmed Sighting, own Postgres) bool {
	next := slices.IndexFunc(r.Chain, func(b Branch) bool { return b.Timeline > confirmed.Timeline })
	if next < 1 {
		return true
	}
	fork := r.Chain[next].Fork
	rewritten := lastTimeline(own.History) == confirmed.Timeline && fork <= own.End
	lacks := r.Chain[next-1].Timeline != confirmed.Timeline || fork < confirmed.LSN || rewritten
	return lacks && !r.Chain[next].Rollback && !slices.ContainsFunc(r.Chain[next:], func(b Branch) bool { return b.Forced })
}

// WentOnFromImages reports whether the cluster serves without self in an epoch that was over before
// self's agent started. promise is its minimum epoch from then, and r is from a later read.
func (r ClusterState) WentOnFromImages(self Member, promise Epoch) bool {
	return r.Epoch < promise && !r.Electing() && r.Primary.Node != self.Node && !r.InS(self)
}
