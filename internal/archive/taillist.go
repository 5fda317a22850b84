package archive

import (
	"context"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A versioned bucket keeps a marker for every deleted tail, and a listing that passes many of
// them is slow enough to fail. So tails are listed only where segments lack a checksum.

// tailsFrom returns a name that precedes the keys of s and follows those of earlier segments.
func tailsFrom(s xlog.Segment) string {
	if s.End == 0 {
		return ""
	}
	return s.Name()
}

func successor(s xlog.Segment) xlog.Segment { return wal.SegmentAt(s.Timeline, s.End, s.Size()) }

// listTails adds the tails from segment from on. The index must hold checksums and nothing else.
func (x *Index) listTails(ctx context.Context, from xlog.Segment) error {
	archived := x.sorted()
	for i, s := range archived {
		from = successor(s)
		if i+1 == len(archived) {
			break
		}
		if err := x.listHole(ctx, from, archived[i+1]); err != nil {
			return err
		}
	}
	// A listing can miss an object that is written while it runs and still show a later one. So
	// the first only fixes the end.
	tails, err := x.archive.Bucket.List(ctx, tailDir, tailDir+tailsFrom(from))
	if err != nil || len(tails) == 0 {
		return err
	}
	return x.list(ctx, tailDir, tailsFrom(from), func(o bucket.Object) {
		if o.Key <= tails[len(tails)-1].Key {
			x.addTail(o)
		}
	})
}

// listHole adds the tails from segment from up to the archived segment next.
func (x *Index) listHole(ctx context.Context, from, next xlog.Segment) error {
	if from.Timeline == next.Timeline {
		return x.listRun(ctx, from)
	}
	for t := from.Timeline; t < next.Timeline; t++ {
		objects, err := x.archive.Bucket.List(ctx, fmt.Sprintf("%s%08X", tailDir, uint32(t)), tailDir+tailsFrom(from))
		if err != nil {
			return err
		}
		for _, o := range objects {
			x.addTail(o)
		}
	}
	// After a gap, next's own timeline may begin with tails, where an earlier one has them or ends.
	forks := []xlog.LSN{from.Start}
	for s, e := range x.segments {
		if len(e.tails) > 0 && within(s, from, next) {
			forks = append(forks, s.Start, s.End)
		}
	}
	slices.Sort(forks)
	for _, at := range slices.Compact(forks) {
		if s := wal.SegmentAt(next.Timeline, at, next.Size()); at < next.Start && len(x.segments[s].tails) == 0 {
			if err := x.listRun(ctx, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// listRun adds the tails of consecutive segments that are not listed yet.
func (x *Index) listRun(ctx context.Context, s xlog.Segment) error {
	for ; !x.segments[s].confirmed(); s = successor(s) {
		objects, err := x.archive.Bucket.List(ctx, tailDir+s.Name(), "")
		if err != nil || len(objects) == 0 {
			return err
		}
		for _, o := range objects {
			x.addTail(o)
		}
	}
	return nil
}

// overlaps reports whether some byte is in two tails, as after a repair or with two writers.
func (e entry) overlaps() bool {
	for i := 1; i < len(e.tails); i++ {
		if e.tails[i].start < e.tails[i-1].end {
			return true
		}
	}
	return false
}

// usedTails returns the tails that a reader joins to get s up to end.
func (e entry) usedTails(s xlog.Segment, end xlog.LSN) []tail {
	done := s.Start
	return slices.DeleteFunc(slices.Clone(e.tails), func(t tail) bool {
		if t.end <= done || done >= end {
			return true
		}
		done = t.end
		return false
	})
}

// Reaches reports whether the archive has the WAL just before end along h. It costs up to three
// listings, whatever the archive's size.
func (a *Archive) Reaches(ctx context.Context, id Identity, h xlog.History, end xlog.LSN) (bool, error) {
	x, s := newIndex(a, id), h.Segment(end-1, id.segmentSize())
	if err := x.listRun(ctx, s); err != nil || x.segments[s].reached(s) >= end {
		return err == nil, err
	}
	segments, err := a.Bucket.List(ctx, walDir+segmentPath(s), "")
	return len(segments) > 0, err
}
