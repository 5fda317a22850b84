package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io/fs"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// digestLength is how many hexadecimal digits of a SHA-256 a tail's key has.
const digestLength = 16

// Digest identifies the bytes of a segment from its start. It needs no private key to compare.
func Digest(data []byte) string { return checksum(data)[:digestLength] }

// RunningDigest computes the Digest of a growing segment.
type RunningDigest struct {
	Length xlog.LSN // of what was added
	sum    hash.Hash
}

// Add appends data, and returns the Digest of all so far.
func (d *RunningDigest) Add(data []byte) string {
	if d.sum == nil {
		d.sum = sha256.New()
	}
	d.sum.Write(data)
	d.Length += xlog.LSN(len(data))
	return hex.EncodeToString(d.sum.Sum(nil))[:digestLength]
}

// LocalWAL is the WAL of a primary that is to continue an archive.
type LocalWAL struct {
	History xlog.History
	// Read returns WAL of one segment, or fs.ErrNotExist.
	Read func(from, to xlog.LSN) ([]byte, error)
	// Passed reports whether there is WAL after a segment that Read does not find.
	Passed func(xlog.Segment) bool
	Starts []archiveapi.ColdStart
	// RolledBack has the timelines that the cluster has left by a rollback.
	RolledBack []xlog.Timeline
}

// Relation is how the archive's WAL relates to a primary's.
type Relation int

const (
	Empty     Relation = iota // the archive has no WAL
	Contained                 // the primary has all of it
	Unknown                   // the primary has removed the WAL at the archive's end
	Forked                    // they agree up to a fork of the primary, and the archive has later commits
	Conflict                  // they differ within a timeline, or the archive has a higher one
)

// Comparison is the result of Index.Compare.
type Comparison struct {
	Relation Relation
	Tip      archiveapi.Tip
	Shared   xlog.Timeline // the primary's newest timeline that is not above the archive's
}

// piece is a tail or a complete segment, as its key describes it.
type piece struct {
	segment    xlog.Segment
	end        xlog.LSN
	digest     string // empty if unknown
	lastCommit time.Time
}

// pieces returns the tails and complete segments, ordered by timeline and then by their end. Of a
// folded run of segments, it returns only the last.
func (x *Index) pieces() (all []piece) {
	for _, s := range x.sortedEnds() {
		e, first := x.entry(s), len(all)
		for _, t := range e.tails {
			if e.sha256 == "" {
				all = append(all, piece{s, t.end, t.digest, t.lastCommit})
			}
		}
		slices.SortStableFunc(all[first:], func(a, b piece) int { return cmp.Compare(a.end, b.end) })
		if len(e.sha256) >= digestLength {
			all = append(all, piece{s, s.End, e.sha256[:digestLength], e.lastCommit})
		} else if e.key != "" && len(e.tails) == 0 {
			all = append(all, piece{segment: s, end: s.End})
		}
	}
	return all
}

// Tip returns the end of the latest timeline. It is zero without WAL.
func (x *Index) Tip() (t archiveapi.Tip) {
	for _, p := range x.pieces() {
		t = archiveapi.Tip{Timeline: p.segment.Timeline, End: p.end, LastCommit: timemath.Later(t.LastCommit, p.lastCommit)}
	}
	return t
}

// Compare finds out whether a primary has the archive's WAL. The index must reach back to the
// primary's oldest segment, or to the archive's newest.
func (x *Index) Compare(ctx context.Context, own LocalWAL) (c Comparison, err error) {
	history := own.History
	x, err = x.unfoldForks(ctx, history)
	if err != nil {
		return c, err
	}
	pieces := x.pieces()
	c.Tip = x.Tip()
	if len(pieces) == 0 {
		c.Relation = Empty
		return c, nil
	}
	for _, b := range history {
		if b.Timeline <= c.Tip.Timeline {
			c.Shared = b.Timeline
		}
	}
	conflict, err := x.historiesConflict(ctx, own, c)
	if err != nil || conflict {
		c.Relation = Conflict
		return c, err
	}
	fork := history.End(c.Shared)
	var common, afterFork []piece // what the primary's history includes, and what it has left behind
	for _, p := range pieces {
		if p.end <= history.End(p.segment.Timeline) {
			common = append(common, p)
		} else if p.segment.Timeline >= c.Shared {
			afterFork = append(afterFork, p)
		}
	}
	c.Relation, err = x.compareBytes(ctx, own, common, afterFork, fork)
	if err != nil || c.Relation == Conflict {
		return c, err
	}
	if c.Tip.Timeline != c.Shared || commitsAfterFork(own, common, afterFork, fork) {
		c.Relation = Forked
	}
	return c, nil
}

// historiesConflict looks for a conflict in the timeline numbers, the timeline history file and the
// cold starts. It uses c.Tip and c.Shared.
func (x *Index) historiesConflict(ctx context.Context, own LocalWAL, c Comparison) (bool, error) {
	if c.Tip.Timeline > own.History.Timeline() {
		return true, nil
	}
	archived, err := x.archive.ReadHistory(ctx, c.Shared)
	if err != nil && !IsDamage(err) {
		return false, fmt.Errorf("read the history of timeline %d: %w", c.Shared, err)
	}
	hasAncestors := len(archived) > 1 // a placeholder or a lost file has none, and proves nothing
	if hasAncestors && !bytes.Equal(archived.File(c.Shared), own.History.File(c.Shared)) {
		return true, nil
	}
	return x.conflictsAtColdStarts(ctx, own)
}

// unfoldForks returns an index that lists the segment at each fork of h, and the one before it.
func (x *Index) unfoldForks(ctx context.Context, h xlog.History) (*Index, error) {
	var atForks []xlog.Segment
	for _, b := range h[:len(h)-1] {
		s := wal.SegmentAt(b.Timeline, h.End(b.Timeline), x.Identity.segmentSize())
		atForks = append(atForks, s, wal.SegmentAt(s.Timeline, s.Start-1, s.Size()))
	}
	return x.unfoldAt(ctx, atForks)
}

// compareBytes compares the last WAL that the archive and the primary should both have. That is
// enough, because WAL that has diverged stays different.
func (x *Index) compareBytes(ctx context.Context, own LocalWAL, common, afterFork []piece, fork xlog.LSN) (Relation, error) {
	if len(afterFork) > 0 {
		s := afterFork[0].segment
		holdsFork := own.History.End(s.Timeline) == fork && s.Start < fork
		if holdsFork {
			relation, err := x.comparePieces(ctx, own, []piece{{segment: s, end: fork}})
			if err != nil || relation == Conflict {
				return relation, err
			}
		}
	}
	if len(common) == 0 {
		return Unknown, nil
	}
	lastSegment := common[len(common)-1].segment
	first := slices.IndexFunc(common, func(p piece) bool { return p.segment == lastSegment })
	return x.comparePieces(ctx, own, common[first:])
}

// comparePieces compares the pieces of one segment with the primary's WAL. It returns Contained,
// Conflict or Unknown. It downloads the segment only if the last piece has no digest.
func (x *Index) comparePieces(ctx context.Context, own LocalWAL, pieces []piece) (Relation, error) {
	last := pieces[len(pieces)-1]
	s := last.segment
	local, err := own.Read(s.Start, last.end)
	switch {
	case errors.Is(err, fs.ErrNotExist) && own.Passed(s): // the primary has removed it
		return Unknown, nil
	case errors.Is(err, fs.ErrNotExist): // the primary has never reached it
		return Conflict, nil
	case err != nil:
		return Unknown, fmt.Errorf("read the local segment %s: %w", s.Name(), err)
	}
	var sum RunningDigest
	for _, p := range pieces {
		localDigest := sum.Add(local[sum.Length : p.end-s.Start])
		if p.digest != "" && p.digest != localDigest {
			return Conflict, nil
		}
	}
	if last.digest != "" {
		return Contained, nil
	}
	switch stored, err := x.Stream(own.History).ReadSegment(ctx, s, last.end); {
	case IsDamage(err) || errors.Is(err, ErrEncrypted):
		return Unknown, nil
	case err != nil:
		return Unknown, fmt.Errorf("read the archived segment %s: %w", s.Name(), err)
	case !bytes.Equal(stored, local):
		return Conflict, nil
	}
	return Contained, nil
}

// commitsAfterFork reports whether the archive has a commit after the fork. WAL after the fork does
// not prove that, because any failover may cut off an unfinished record. Each piece has the time of
// the last commit before its end, so that time is compared with the last commit before the fork.
func commitsAfterFork(own LocalWAL, common, afterFork []piece, fork xlog.LSN) bool {
	if len(afterFork) == 0 {
		return false
	}
	lastShared := lastCommitBeforeFork(own, common, afterFork[0], fork)
	return slices.ContainsFunc(afterFork, func(p piece) bool { return p.lastCommit.After(lastShared) })
}

// lastCommitBeforeFork returns the latest commit time in the common pieces and in the primary's last
// two segments before the fork. next is the first piece that ends after the fork.
func lastCommitBeforeFork(own LocalWAL, common []piece, next piece, fork xlog.LSN) (last time.Time) {
	for _, p := range common {
		last = timemath.Later(last, p.lastCommit)
	}
	size := next.segment.Size()
	for end, n := fork, 0; n < 2 && end > size; n++ {
		s := own.History.Segment(end-1, size)
		data, err := own.Read(s.Start, end)
		if err == nil {
			last = timemath.Later(last, SegmentData{s, data}.lastCommit())
		} else if n == 0 && next.segment.Start < fork {
			// Without the segment at the fork, assume that the last commit of next precedes the fork.
			last = timemath.Later(last, next.lastCommit)
		}
		end = s.Start
	}
	return last
}
