package archive

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// conflictsAtColdStarts reports whether the archive holds another history at one of own.Starts.
// That can show a revert to disk images after the primary has removed the WAL around it.
func (x *Index) conflictsAtColdStarts(ctx context.Context, own LocalWAL) (bool, error) {
	for _, start := range own.Starts {
		conflict, err := x.conflictsAt(ctx, own, start)
		if err != nil {
			return false, fmt.Errorf("compare the WAL at the cold start at %s: %w", start.End, err)
		}
		if conflict {
			return true, nil
		}
	}
	return false, nil
}

// conflictsAt compares the segment that holds the commit of start. It lists that segment itself,
// because x may begin after it.
func (x *Index) conflictsAt(ctx context.Context, own LocalWAL, start archiveapi.ColdStart) (bool, error) {
	timelineEnd := own.History.End(start.Timeline)
	inOwnHistory := start.End != 0 && start.End <= timelineEnd
	if !inOwnHistory {
		return false, nil
	}
	listed, err := x.listSegment(ctx, wal.SegmentAt(start.Timeline, start.End-1, x.Identity.segmentSize()))
	if err != nil {
		return false, err
	}
	pieces := slices.DeleteFunc(listed.pieces(), func(p piece) bool { return p.digest == "" || p.end > timelineEnd })
	if len(pieces) == 0 {
		return false, nil
	}
	relation, err := listed.comparePieces(ctx, own, pieces)
	if err != nil {
		return false, err
	}
	if relation == Unknown { // the primary has removed the segment
		return startIsMissing(start, pieces), nil
	}
	return relation == Conflict, nil
}

// startIsMissing reports whether the archived pieces of a segment lack the commit of s. It reads no
// WAL: a piece that reaches past the commit would have a last commit at least as late.
func startIsMissing(s archiveapi.ColdStart, pieces []piece) bool {
	var lastCommit time.Time
	for _, p := range pieces {
		if p.end >= s.End {
			lastCommit = timemath.Later(lastCommit, p.lastCommit)
		}
	}
	return !lastCommit.IsZero() && lastCommit.Before(s.Commit)
}

// listSegment returns an index that holds only s: its checksum if it is complete, or else its tails.
func (x *Index) listSegment(ctx context.Context, s xlog.Segment) (*Index, error) {
	listed := newIndex(x.archive, x.Identity)
	checksums, err := x.archive.Bucket.List(ctx, checksumDir+segmentPath(s), "")
	if err != nil {
		return nil, fmt.Errorf("list the checksum of segment %s: %w", s.Name(), err)
	}
	for _, o := range checksums {
		listed.addChecksum(o)
	}
	if len(checksums) > 0 {
		return listed, nil
	}
	tails, err := x.archive.Bucket.List(ctx, tailDir+s.Name(), "")
	if err != nil {
		return nil, fmt.Errorf("list the tails of segment %s: %w", s.Name(), err)
	}
	for _, o := range tails {
		listed.addTail(o)
	}
	return listed, nil
}
