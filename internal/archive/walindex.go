package archive

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Index is a listing of an archive's WAL on all timelines.
type Index struct {
	Identity Identity

	archive   *Archive
	segments  map[xlog.Segment]entry // those that are not in a run
	runs      []run                  // in order
	histories map[xlog.Timeline]bucket.Object
	unfolded  *unfolded

	from   xlog.Segment // where the listing begins
	recent xlog.Segment // nothing is folded from here on
	sweep  xlog.Segment // the older page that refresh lists next

	// skipsPruned means that a listing of everything found no segment before from. The history
	// files before it are still known, and olderHistory is the one that was listed last.
	skipsPruned  bool
	olderHistory xlog.Timeline
}

// entry is what the archive has of one segment.
type entry struct {
	objects    []bucket.Object // all of them
	key        string          // of the complete segment
	partial    string          // key of a .partial file that barman stored
	sha256     string
	lastCommit time.Time // from the checksum's key
	modified   time.Time
	tails      []tail
	gapEnd     xlog.LSN // of a recorded gap that starts here
}

type tail struct {
	key        string
	start, end xlog.LSN
	lastCommit time.Time
	size       sizeCheck
	digest     string // empty if unknown
}

// sizeCheck is how an object's size compares with the one in its key.
type sizeCheck int

const (
	sizeMatches sizeCheck = iota
	sizeUnknown
	sizeDiffers
)

// confirmed reports whether holdfast had stored all earlier WAL, or recorded a
// gap, when it wrote to this segment.
func (e entry) confirmed() bool { return e.sha256 != "" || len(e.tails) > 0 }

func (e entry) hasWAL() bool { return e.confirmed() || e.key != "" }

// fileAndMarker returns the complete segment and its checksum object. Either may be zero.
func (e entry) fileAndMarker() (file, marker bucket.Object) {
	for _, o := range e.objects {
		if o.Key == e.key {
			file = o
		} else if strings.HasPrefix(o.Key, checksumDir) {
			marker = o
		}
	}
	return file, marker
}

// stored returns where the unbroken run of bytes from the start of s ends, and
// the time that it reaches.
func (e entry) stored(s xlog.Segment) (end xlog.LSN, until time.Time) {
	if e.key != "" && e.sha256 == "" {
		return s.End, e.modified.UTC()
	} else if e.key != "" {
		return s.End, e.lastCommit
	}
	end = s.Start
	for _, t := range e.tails {
		if t.start <= end {
			end, until = max(end, t.end), timemath.Later(until, t.lastCommit)
		}
	}
	return end, until
}

// reached returns the last position of s that is known to have been archived.
func (e entry) reached(s xlog.Segment) (end xlog.LSN) {
	if e.key != "" || e.sha256 != "" {
		return s.End
	}
	for _, t := range e.tails {
		end = max(end, t.end)
	}
	return end
}

func newIndex(a *Archive, id Identity) *Index {
	return &Index{Identity: id, archive: a, segments: map[xlog.Segment]entry{}, histories: map[xlog.Timeline]bucket.Object{}, unfolded: &unfolded{}}
}

func (x *Index) list(ctx context.Context, dir, after string, add func(bucket.Object)) error {
	if after != "" {
		after = dir + after
	}
	objects, err := x.archive.Bucket.List(ctx, dir, after)
	for _, o := range objects {
		add(o)
	}
	return err
}

// add files an object under the segment whose name its own starts with.
func (x *Index) add(o bucket.Object, parse func(s xlog.Segment, e *entry, rest string)) {
	name, _ := splitKey(o.Key)
	if s, ok := wal.ParseSegment(name[:min(len(name), segmentNameLength)], x.Identity.SegmentSize); ok && s.Timeline > 0 && s.End > s.Start {
		e := x.segments[s]
		e.objects = append(e.objects, o)
		parse(s, &e, name[segmentNameLength:])
		x.segments[s] = e
	}
}

func (x *Index) addTail(o bucket.Object) {
	x.add(o, func(s xlog.Segment, e *entry, rest string) {
		var epoch uint64
		var start, end xlog.LSN
		var micros, size int64
		var digest string
		fields, _ := fmt.Sscanf(rest, tailFields+sizeField+digestField, &epoch, &start, &end, &micros, &size, &digest)
		t := tail{o.Key, s.Start + start, s.Start + end, fromMicros(micros), sizeMatches, digest}
		if size == 0 {
			t.size = sizeUnknown
		} else if size != o.Size {
			t.size = sizeDiffers
		}
		if fields >= 4 && start < end && end <= s.Size() {
			e.tails = append(e.tails, t)
		}
	})
}

func (x *Index) addChecksum(o bucket.Object) {
	x.add(o, func(_ xlog.Segment, e *entry, rest string) {
		var micros int64
		if _, err := fmt.Sscanf(rest, checksumFields, &micros, &e.sha256); err == nil {
			e.lastCommit = fromMicros(micros)
		}
	})
}

func (x *Index) addGap(o bucket.Object) {
	x.add(o, func(_ xlog.Segment, e *entry, rest string) { _, _ = fmt.Sscanf(rest, gapFields, &e.gapEnd) })
}

func (x *Index) addFile(o bucket.Object) {
	if name, _ := splitKey(o.Key); strings.HasSuffix(name, ".history") {
		if t, err := strconv.ParseUint(strings.TrimSuffix(name, ".history"), 16, 32); err == nil {
			x.histories[xlog.Timeline(t)] = o
		}
		return
	}
	x.add(o, func(_ xlog.Segment, e *entry, rest string) {
		switch rest {
		case "":
			e.key, e.modified = o.Key, o.Modified
		case ".partial":
			e.partial = o.Key
		}
	})
}

// sorted returns the segments that are not folded, in the order of their names.
func (x *Index) sorted() []xlog.Segment {
	return slices.SortedFunc(maps.Keys(x.segments), xlog.Segment.Compare)
}

// dropInterruptedBatch forgets the newest segments if they overtook one whose
// upload has not finished.
func (x *Index) dropInterruptedBatch() {
	all := slices.DeleteFunc(x.sorted(), func(s xlog.Segment) bool { return !x.segments[s].hasWAL() })
	if !slices.ContainsFunc(all, func(s xlog.Segment) bool { return x.segments[s].confirmed() }) {
		return // barman's archive
	}
	for i := len(all) - 1; i > len(all)-MaxBatch && !x.segments[all[i]].confirmed(); i-- {
		if end, _ := x.segments[all[i-1]].stored(all[i-1]); end < all[i].Start {
			for _, s := range all[i:] {
				delete(x.segments, s)
			}
		}
	}
}

// addPartial treats the valid records of a final .partial file as a tail.
func (x *Index) addPartial(ctx context.Context) error {
	all := x.sorted()
	if len(all) == 0 {
		return nil
	}
	s := all[len(all)-1]
	e := x.segments[s]
	if e.partial == "" || e.hasWAL() {
		return nil
	}
	data := make([]byte, s.Size())
	if err := x.archive.readInto(ctx, e.partial, data); err != nil {
		return err
	}
	t := tail{e.partial, s.Start, s.Start, SegmentData{s, data}.lastCommit(), sizeUnknown, ""}
	_ = wal.NewScanner(s.Start, s.Size()).Scan(data, func(r wal.Record) { t.end = r.End }) // ends at the padding
	e.tails = []tail{t}
	x.segments[s] = e
	return nil
}

// LatestTimeline is the highest timeline that has WAL, and at least 1.
func (x *Index) LatestTimeline() xlog.Timeline {
	latest := xlog.Timeline(1)
	for s, e := range x.ends() {
		if e.hasWAL() {
			latest = max(latest, s.Timeline)
		}
	}
	return latest
}

// HighestTimeline is the highest timeline number in use, with or without WAL.
func (x *Index) HighestTimeline() xlog.Timeline {
	return slices.Max(append(slices.Collect(maps.Keys(x.histories)), x.LatestTimeline()))
}
