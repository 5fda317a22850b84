package archive

import (
	"context"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A versioned bucket keeps a marker for every pruned object, and a listing pays for each that it
// passes. So a Tracker passes the pruned WAL once, and begins its later listings after it.

// firstNeeded returns the first segment that a restore of any of these backups reads. It returns
// the zero Segment if there is no backup, or if one is unreadable.
func firstNeeded(backups []Backup, id Identity) xlog.Segment {
	unreadable := func(b Backup) bool { return b.EndLSN == 0 }
	if len(backups) == 0 || slices.ContainsFunc(backups, unreadable) {
		return xlog.Segment{}
	}
	first := afterAll
	for _, b := range backups {
		if s := wal.SegmentAt(b.Timeline, b.BeginLSN, id.segmentSize()); s.Compare(first) < 0 {
			first = s
		}
	}
	return first
}

// skipPruned makes later listings begin at the first segment that x has, or at needed if that is
// earlier. x must not be partial.
func (x *Index) skipPruned(needed xlog.Segment) {
	first := needed
	for s := range x.except(func(run) bool { return false }) {
		if s.Compare(first) < 0 {
			first = s
		}
		break
	}
	if first.Compare(x.from) <= 0 {
		return
	}
	x.from, x.skipsPruned = first, true
	if x.sweep.Compare(first) < 0 {
		x.sweep = first
	}
	if x.recent.Compare(first) < 0 {
		x.recent = first
	}
}

// listSkippedHistories lists two of the history files whose keys precede x.from: that of its
// timeline, and an older one in turn.
func (x *Index) listSkippedHistories(ctx context.Context) error {
	x.olderHistory++
	if x.olderHistory < 2 || x.olderHistory >= x.from.Timeline {
		x.olderHistory = 2
	}
	for _, t := range slices.Compact([]xlog.Timeline{x.from.Timeline, x.olderHistory}) {
		if t < 2 || t > x.from.Timeline {
			continue
		}
		delete(x.histories, t)
		if err := x.list(ctx, historyKey(t), "", x.addFile); err != nil {
			return err
		}
	}
	return nil
}

// Reload is Load for the latest timeline, but does not pass the pruned WAL that an earlier
// catalog of a Tracker has passed. Its result may decide what a prune deletes.
func (a *Archive) Reload(ctx context.Context, tracked *Catalog) (*Catalog, error) {
	x := tracked.WAL.clone()
	x.recent = x.from // nothing is taken over
	t := Tracker{last: &Catalog{WAL: &Stream{Index: x}}}
	return t.Load(ctx, a)
}
