package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Stream is the archived WAL along one timeline's history.
type Stream struct {
	*Index
	History xlog.History
	// End is the furthest position known to have been archived. WAL that is
	// absent before it is a gap, never the end of the archive.
	End xlog.LSN

	// inherits lets a parent's tails stand in for the start of a timeline's lost first segment.
	// A writer must not rely on them, because they are deleted once that segment is stored.
	inherits bool
}

// inherited returns e, which the archive has of s, with the tails that stand in for it.
func (w *Stream) inherited(s xlog.Segment, e entry) entry {
	if !w.inherits || e.hasWAL() {
		return e
	}
	for h := w.History.Before(s.End); len(h) > 1 && h.Fork() > s.Start && len(e.tails) == 0; h = h[:len(h)-1] {
		parent := w.segments[wal.SegmentAt(h[len(h)-2].Timeline, s.Start, s.Size())]
		e.tails = slices.DeleteFunc(slices.Clone(parent.tails), func(t tail) bool { return t.end > h.Fork() })
	}
	return e
}

// Stream returns the WAL along h.
func (x *Index) Stream(h xlog.History) *Stream {
	w := &Stream{Index: x, History: h}
	for s, e := range x.segments {
		if s == w.Segment(s.Start) {
			w.End = max(w.End, e.reached(s))
		}
	}
	w.End = max(w.End, w.lastFolded().End)
	return w
}

// lastFolded returns the newest segment of the stream that is in a run, or the zero Segment.
func (w *Stream) lastFolded() xlog.Segment {
	for _, r := range slices.Backward(w.runs) {
		if s, ok := w.lastOf(r); ok {
			return s
		}
	}
	return xlog.Segment{}
}

// lastOf returns the last segment of r that belongs to the stream.
func (w *Stream) lastOf(r run) (xlog.Segment, bool) {
	end := min(r.last.End, w.History.End(r.last.Timeline).Floor(r.last.Size()))
	s := w.Segment(end - 1)
	return s, end > r.first.Start && s.Timeline == r.last.Timeline
}

// skipRun returns s, or if that is folded, the stream's last segment in its run.
func (w *Stream) skipRun(s xlog.Segment) xlog.Segment {
	if r, folded := w.runOf(s); folded {
		s, _ = w.lastOf(r)
	}
	return s
}

// Segment returns the segment that holds the byte at l.
func (w *Stream) Segment(l xlog.LSN) xlog.Segment {
	return w.History.Segment(l, w.Identity.segmentSize())
}

// Reach returns how far the WAL runs without a gap from position from, and the
// time of the last commit there. For barman's WAL that is the time of upload.
func (w *Stream) Reach(from xlog.LSN) (end xlog.LSN, until time.Time) {
	for s := w.Segment(from); ; s = w.Segment(s.End) {
		s = w.skipRun(s)
		end, t := w.inherited(s, w.entry(s)).stored(s)
		until = timemath.Later(until, t)
		if end < s.End || end >= w.End {
			return max(from, min(end, w.End)), until
		}
	}
}

// LastArchived returns the newest segment of the stream that has a checksum, or
// the zero Segment.
func (w *Stream) LastArchived() xlog.Segment {
	last := w.lastFolded()
	for s, e := range w.segments {
		if e.sha256 != "" && s.End > last.End && s == w.Segment(s.Start) {
			last = s
		}
	}
	return last
}

// HasSegments reports whether complete segments cover the WAL from start to end.
func (w *Stream) HasSegments(start, end xlog.LSN) bool {
	for s := w.Segment(start); s.Start < end; s = w.Segment(s.End) {
		if w.entry(s).key == "" {
			return false
		}
	}
	return true
}

// SeekTime returns a position, not before from, that precedes every commit
// after from that is later than t.
func (w *Stream) SeekTime(ctx context.Context, from xlog.LSN, t time.Time) (xlog.LSN, error) {
	for s := w.Segment(from); s.Start < w.End; s = w.Segment(s.End) {
		e, err := w.resolve(ctx, s)
		if e.sha256 == "" || e.lastCommit.After(t) {
			return from, err
		}
		if !e.lastCommit.IsZero() {
			from = max(from, s.Start)
		}
	}
	return from, nil
}

// Gap is WAL that the archive lacks.
type Gap struct {
	Start xlog.LSN `json:"start_lsn"`
	End   xlog.LSN `json:"end_lsn"`
	Key   string   `json:"key"` // of the first missing object; a pattern for a tail
	// Recorded means that the WAL was never archived, as after a long outage.
	// Otherwise objects have been lost.
	Recorded bool `json:"recorded"`
}

// Damage describes the gap as a missing object.
func (g Gap) Damage() *DamageError {
	if g.Recorded {
		return &DamageError{g.Key, "missing: PostgreSQL removed it before it could be archived"}
	}
	return missing(g.Key)
}

// Gaps returns the gaps between from and the end of the stream.
func (w *Stream) Gaps(from xlog.LSN) (gaps []Gap) {
	var recordedTo xlog.LSN
	for s := w.Segment(from); s.Start < w.End; s = w.Segment(s.End) {
		s = w.skipRun(s)
		e := w.inherited(s, w.entry(s))
		recordedTo = max(recordedTo, e.gapEnd)
		start, _ := e.stored(s)
		g := Gap{Start: start, End: min(s.End, w.End), Recorded: s.Start < recordedTo && e.sha256 == ""}
		switch n := len(gaps); {
		case g.Start >= g.End:
		case n > 0 && gaps[n-1].End == g.Start && gaps[n-1].Recorded == g.Recorded && e.sha256 == "":
			gaps[n-1].End = g.End
		default:
			g.Key = w.Key(start)
			gaps = append(gaps, g)
		}
	}
	return gaps
}

// Key names the object that holds, or should hold, the byte at l.
func (w *Stream) Key(l xlog.LSN) string {
	s := w.Segment(l)
	e := w.inherited(s, w.segments[s])
	if e.key != "" {
		return e.key
	}
	for _, t := range e.tails {
		if t.start > l && e.sha256 == "" {
			epoch := strings.Split(path.Base(t.key), "-")[1]
			return fmt.Sprintf("%s%s-%s-%08X-%08X-*", tailDir, s.Name(), epoch, uint64(l-s.Start), uint64(t.start-s.Start))
		} else if t.start <= l && l < t.end {
			return t.key
		}
	}
	if w.Identity.Encrypted {
		return walDir + segmentPath(s) + gzipSuffix + ageSuffix
	}
	return walDir + segmentPath(s) + gzipSuffix
}

// ReadSegment returns the bytes of s before end, from the segment or its tails.
func (w *Stream) ReadSegment(ctx context.Context, s xlog.Segment, end xlog.LSN) ([]byte, error) {
	e, err := w.resolve(ctx, s)
	if err != nil {
		return nil, err
	}
	e, end = w.inherited(s, e), min(end, s.End)
	if have, _ := e.stored(s); have < end {
		return nil, missing(w.Key(have))
	}
	data := make([]byte, s.Size())
	if e.key == "" {
		err := w.readTails(ctx, s, e.usedTails(s, end), data)
		if !errors.Is(err, bucket.ErrNotFound) {
			return data[:end-s.Start], err
		}
		// The primary may have replaced the tails with the segment since the listing.
		replacement, listErr := w.relist(ctx, s, end)
		if e = replacement; e.key == "" {
			return nil, cmp.Or(listErr, err)
		}
	}
	switch err := w.archive.readInto(ctx, e.key, data); {
	case err != nil:
		return nil, err
	case e.sha256 != "" && e.sha256 != checksum(data):
		return nil, Corrupt(e.key, errChecksum)
	case !wal.StartsSegment(data, s, w.Identity.SystemID):
		return nil, Corrupt(e.key, errors.New("its header is that of another segment or cluster"))
	}
	return data[:end-s.Start], nil
}

// relist finds the segment that now holds s up to end, also after a failover.
func (w *Stream) relist(ctx context.Context, s xlog.Segment, end xlog.LSN) (entry, error) {
	x, err := w.archive.ListWAL(ctx, w.Identity, s)
	if err != nil {
		return entry{}, err
	}
	h, err := w.archive.ReadHistory(ctx, x.LatestTimeline())
	if x.entry(s).key == "" && h.End(s.Timeline) >= end {
		s = h.Segment(s.Start, s.Size())
	}
	e, listErr := x.resolve(ctx, s)
	return e, cmp.Or(err, listErr)
}

func (w *Stream) readTails(ctx context.Context, s xlog.Segment, tails []tail, data []byte) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(16)
	done := s.Start
	for _, t := range tails {
		from := done
		done = t.end
		g.Go(func() error {
			piece := make([]byte, t.end-t.start)
			err := w.archive.readInto(ctx, t.key, piece)
			copy(data[from-s.Start:], piece[from-t.start:])
			return err
		})
	}
	if err := g.Wait(); err != nil || len(tails) == 0 {
		return err
	}
	if last := tails[len(tails)-1]; last.digest != "" && last.digest != Digest(data[:last.end-s.Start]) {
		return Corrupt(last.key, errors.New("it does not continue the WAL before it: two servers wrote this segment"))
	}
	return nil
}

func (a *Archive) readInto(ctx context.Context, key string, data []byte) error {
	return a.Read(ctx, File{Key: key}, func(r io.Reader) error {
		n, err := io.ReadFull(r, data)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return Corrupt(key, fmt.Errorf("%d bytes instead of %d", n, len(data)))
		}
		return err
	})
}

// readAhead bounds the memory that Walk uses for parallel downloads.
const readAhead = 32 << 20

// Walk downloads the segments that cover start to end in parallel and visits
// them in order, the last cut at end. visit may return fs.SkipAll to stop.
func (w *Stream) Walk(ctx context.Context, start, end xlog.LSN, visit func(xlog.Segment, []byte) error) error {
	type download struct {
		SegmentData
		errgroup.Group
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var queue []*download
	for next := w.Segment(start); next.Start < end || len(queue) > 0; {
		for next.Start < end && len(queue) <= int(readAhead/next.Size()) {
			d := &download{SegmentData: SegmentData{Segment: next}}
			d.Go(func() (err error) {
				d.Data, err = w.ReadSegment(ctx, d.Segment, end)
				return err
			})
			queue, next = append(queue, d), w.Segment(next.End)
		}
		d := queue[0]
		queue = slices.Delete(queue, 0, 1)
		if err := d.Wait(); err != nil {
			return err
		}
		if err := visit(d.Segment, d.Data); errors.Is(err, fs.SkipAll) {
			return nil
		} else if err != nil {
			return err
		}
	}
	return nil
}

// LastAbandonedCommit returns the time of the newest commit on an ancestor
// timeline whose archived WAL runs past the fork, or the zero time.
func (w *Stream) LastAbandonedCommit(t xlog.Timeline) (last time.Time) {
	for s, e := range w.ends() {
		if s.Timeline != t || !e.confirmed() {
			continue
		}
		if end, until := e.stored(s); end > w.History.End(t) {
			last = timemath.Later(last, until)
		}
	}
	return last
}

// WrittenByHoldfast reports whether a holdfast primary archived WAL on the
// stream's newest timeline.
func (w *Stream) WrittenByHoldfast() bool {
	for s, e := range w.ends() {
		if s.Timeline == w.History.Timeline() && e.confirmed() {
			return true
		}
	}
	return false
}
