package archive

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// ColdStart is a commit that a cluster made soon after all its agents had started. If its hosts
// came back from images, the history that they lost parts from theirs just before it.
type ColdStart struct {
	Timeline xlog.Timeline `json:"timeline"`
	End      xlog.LSN      `json:"end_lsn"` // of the commit record
	Commit   time.Time     `json:"commit"`
}

// differsAtStarts reports whether the archive has other WAL where this history has a ColdStart.
// It lists those segments itself, since x may begin after them.
func (x *Index) differsAtStarts(ctx context.Context, own LocalWAL) (bool, error) {
	for _, start := range own.Starts {
		fork := own.History.End(start.Timeline)
		if start.End == 0 || start.End > fork {
			continue
		}
		part, err := x.listSegment(ctx, wal.SegmentAt(start.Timeline, start.End-1, x.Identity.segmentSize()))
		if err != nil {
			return false, err
		}
		pieces := slices.DeleteFunc(part.pieces(), func(p piece) bool { return p.digest == "" || p.end > fork })
		if len(pieces) == 0 {
			continue
		}
		r, err := part.comparePieces(ctx, own, pieces)
		if err != nil || r == Conflict || r == Unknown && start.isMissingFrom(pieces) {
			return err == nil, err
		}
	}
	return false, nil
}

// isMissingFrom needs no WAL: the keys of its segment reach past it, and name only older commits.
func (s ColdStart) isMissingFrom(pieces []piece) bool {
	var last time.Time
	for _, p := range pieces {
		if p.end >= s.End {
			last = later(last, p.lastCommit)
		}
	}
	return !last.IsZero() && last.Before(s.Commit)
}

// listSegment returns an index of the tails and the checksum of s.
func (x *Index) listSegment(ctx context.Context, s xlog.Segment) (*Index, error) {
	part := newIndex(x.archive, x.Identity)
	sums, err := x.archive.Bucket.List(ctx, checksumDir+segmentPath(s), "")
	for _, o := range sums {
		part.addChecksum(o)
	}
	if err != nil || len(sums) > 0 {
		return part, err
	}
	tails, err := x.archive.Bucket.List(ctx, tailDir+s.Name(), "")
	for _, o := range tails {
		part.addTail(o)
	}
	return part, err
}
