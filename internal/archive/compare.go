package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"hash"
	"io/fs"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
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
	Starts []ColdStart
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
	Tip      Tip
	Shared   xlog.Timeline // the primary's newest timeline that is not above the archive's
}

// Tip is where an archive ends. It changes whenever a writer adds WAL.
type Tip struct {
	Timeline   xlog.Timeline `json:"timeline"`
	End        xlog.LSN      `json:"end_lsn"`
	LastCommit time.Time     `json:"last_commit,omitzero"`
}

// Reach describes the tip for a message.
func (t Tip) Reach() string {
	if t.LastCommit.IsZero() {
		return "LSN " + t.End.String()
	}
	return t.LastCommit.Local().Format(TimeFormat)
}

// piece is a tail or a complete segment, as its key describes it.
type piece struct {
	segment    xlog.Segment
	end        xlog.LSN
	digest     string // empty if unknown
	lastCommit time.Time
}

// pieces returns them by timeline, and then by their end. Of a run it returns the last.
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
func (x *Index) Tip() (t Tip) {
	for _, p := range x.pieces() {
		t = Tip{p.segment.Timeline, p.end, later(t.LastCommit, p.lastCommit)}
	}
	return t
}

// Compare finds out whether a primary has the archive's WAL. The index must reach back to the
// primary's oldest segment, or to the archive's newest.
func (x *Index) Compare(ctx context.Context, own LocalWAL) (c Comparison, err error) {
	h := own.History
	if x, err = x.unfoldForks(ctx, h); err != nil {
		return c, err
	}
	all := x.pieces()
	if c.Tip = x.Tip(); len(all) == 0 {
		return c, nil
	}
	for _, b := range h {
		if b.Timeline <= c.Tip.Timeline {
			c.Shared = b.Timeline
		}
	}
	c.Relation = Conflict
	if c.Tip.Timeline > h.Timeline() {
		return c, nil
	}
	// A placeholder, or a lost file, says nothing.
	if theirs, err := x.archive.ReadHistory(ctx, c.Shared); err != nil && !IsDamage(err) {
		return c, err
	} else if len(theirs) > 1 && !bytes.Equal(theirs.File(c.Shared), h.File(c.Shared)) {
		return c, nil
	}
	if other, err := x.differsAtStarts(ctx, own); other || err != nil {
		return c, err
	}
	fork := h.End(c.Shared)
	var common, beyond []piece
	for _, p := range all {
		if p.end <= h.End(p.segment.Timeline) {
			common = append(common, p)
		} else if p.segment.Timeline >= c.Shared {
			beyond = append(beyond, p)
		}
	}
	if c.Relation, err = x.compareBytes(ctx, own, common, beyond, fork); err != nil || c.Relation == Conflict {
		return c, err
	}
	if c.Tip.Timeline != c.Shared || commitsAfterFork(own, common, beyond, fork) {
		c.Relation = Forked
	}
	return c, nil
}

func (x *Index) unfoldForks(ctx context.Context, h xlog.History) (*Index, error) {
	var atForks []xlog.Segment
	for _, b := range h[:len(h)-1] {
		s := wal.SegmentAt(b.Timeline, h.End(b.Timeline), x.Identity.segmentSize())
		atForks = append(atForks, s, wal.SegmentAt(s.Timeline, s.Start-1, s.Size()))
	}
	return x.unfoldAt(ctx, atForks)
}

// compareBytes checks the last segment that both should have. WAL that has diverged stays different.
func (x *Index) compareBytes(ctx context.Context, own LocalWAL, common, beyond []piece, fork xlog.LSN) (Relation, error) {
	if len(beyond) > 0 && own.History.End(beyond[0].segment.Timeline) == fork && beyond[0].segment.Start < fork {
		if r, err := x.comparePieces(ctx, own, []piece{{segment: beyond[0].segment, end: fork}}); err != nil || r == Conflict {
			return r, err
		}
	}
	if len(common) == 0 {
		return Unknown, nil
	}
	last := common[len(common)-1].segment
	return x.comparePieces(ctx, own, common[slices.IndexFunc(common, func(p piece) bool { return p.segment == last }):])
}

// comparePieces takes those of one segment. It downloads it only if the last has no digest.
func (x *Index) comparePieces(ctx context.Context, own LocalWAL, pieces []piece) (Relation, error) {
	last := pieces[len(pieces)-1]
	s := last.segment
	local, err := own.Read(s.Start, last.end)
	switch {
	case errors.Is(err, fs.ErrNotExist) && own.Passed(s):
		return Unknown, nil
	case errors.Is(err, fs.ErrNotExist):
		return Conflict, nil
	case err != nil:
		return Unknown, err
	}
	var sum RunningDigest
	for _, p := range pieces {
		if got := sum.Add(local[sum.Length : p.end-s.Start]); p.digest != "" && p.digest != got {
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
		return Unknown, err
	case !bytes.Equal(stored, local):
		return Conflict, nil
	}
	return Contained, nil
}

// commitsAfterFork tells lost commits from the unfinished record that any failover may cut off.
// A key has the time of the last commit before its end, which may also precede the fork.
func commitsAfterFork(own LocalWAL, common, beyond []piece, fork xlog.LSN) bool {
	if len(beyond) == 0 {
		return false
	}
	var known time.Time
	for _, p := range common {
		known = later(known, p.lastCommit)
	}
	size := beyond[0].segment.Size()
	for end, n := fork, 0; n < 2 && end > size; n++ {
		s := own.History.Segment(end-1, size)
		if data, err := own.Read(s.Start, end); err == nil {
			known = later(known, SegmentData{s, data}.lastCommit())
		} else if n == 0 && beyond[0].segment.Start < fork {
			known = later(known, beyond[0].lastCommit)
		}
		end = s.Start
	}
	return slices.ContainsFunc(beyond, func(p piece) bool { return p.lastCommit.After(known) })
}
