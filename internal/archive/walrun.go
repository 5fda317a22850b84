package archive

import (
	"context"
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// run stands for consecutive segments that each have a file, a checksum and nothing else. An
// index folds all but its newest segments into runs, so that its memory does not follow the
// archive's size. A run's keys are listed again when they are needed.
type run struct {
	first, last xlog.Segment
	lastSHA256  string
	lastCommit  time.Time
	bytes       int64
	contents    uint64 // a hash of the keys and sizes, which is the same in a copy
	written     uint64 // a hash of the modification times
}

func (e entry) plain() bool { return e.key != "" && e.sha256 != "" && len(e.objects) == 2 }

func (r *run) add(s xlog.Segment, e entry) {
	r.last, r.lastSHA256, r.lastCommit = s, e.sha256, timemath.Later(r.lastCommit, e.lastCommit)
	contents, written := fnv.New64a(), fnv.New64a()
	for _, o := range e.objects {
		r.bytes += o.Size
		_, _ = fmt.Fprintln(contents, o.Key, o.Size)
		_, _ = fmt.Fprintln(written, o.Key, o.Modified.UnixNano())
	}
	r.contents, r.written = r.contents+contents.Sum64(), r.written+written.Sum64()
}

func (r run) segments() iter.Seq[xlog.Segment] {
	return func(yield func(xlog.Segment) bool) {
		for s := r.first; s.Start < r.last.End && yield(s); s = successor(s) {
		}
	}
}

// standIn is the entry of each segment of r. It shows that the segment is complete, but its key
// and checksum are only true of the last.
func (r run) standIn() entry {
	return entry{key: walDir + segmentPath(r.last), sha256: r.lastSHA256, lastCommit: r.lastCommit}
}

// runIndex returns the position of the run that holds s, or of the next one.
func (x *Index) runIndex(s xlog.Segment) (i int, found bool) {
	i, _ = slices.BinarySearchFunc(x.runs, s, func(r run, s xlog.Segment) int { return r.last.Compare(s) })
	return i, i < len(x.runs) && x.runs[i].first.Compare(s) <= 0
}

func (x *Index) runOf(s xlog.Segment) (run, bool) {
	if i, found := x.runIndex(s); found {
		return x.runs[i], true
	}
	return run{}, false
}

// entry returns what the archive has of s, or a stand-in if s is folded.
func (x *Index) entry(s xlog.Segment) entry {
	if r, folded := x.runOf(s); folded {
		return r.standIn()
	}
	return x.segments[s]
}

// ends yields the entries that are not folded, and the last segment of each run.
func (x *Index) ends() iter.Seq2[xlog.Segment, entry] {
	return func(yield func(xlog.Segment, entry) bool) {
		for _, r := range x.runs {
			if !yield(r.last, r.standIn()) {
				return
			}
		}
		maps.All(x.segments)(yield)
	}
}

// except yields the listed segments in the order of their names, without the runs that skip selects.
func (x *Index) except(skip func(run) bool) iter.Seq[xlog.Segment] {
	return func(yield func(xlog.Segment) bool) {
		for _, end := range x.sortedEnds() {
			r, folded := x.runOf(end)
			if !folded {
				r = run{first: end, last: end}
			} else if skip(r) {
				continue
			}
			for s := range r.segments() {
				if !yield(s) {
					return
				}
			}
		}
	}
}

func (x *Index) sortedEnds() []xlog.Segment {
	var all []xlog.Segment
	for s := range x.ends() {
		all = append(all, s)
	}
	slices.SortFunc(all, xlog.Segment.Compare)
	return all
}

// hasRun reports whether x has the same objects as r, which is from another archive.
func (x *Index) hasRun(r run) bool {
	own, found := x.runOf(r.first)
	return found && own.first == r.first && own.last == r.last && own.contents == r.contents
}

// unfolded holds the entries of the runs that were listed last.
type unfolded struct {
	mu      sync.Mutex
	runs    [2]run // readers of consecutive segments overlap
	entries [2]map[xlog.Segment]entry
}

// resolve is entry without stand-ins.
func (x *Index) resolve(ctx context.Context, s xlog.Segment) (entry, error) {
	r, folded := x.runOf(s)
	if !folded {
		return x.segments[s], nil
	}
	u := x.unfolded
	u.mu.Lock()
	defer u.mu.Unlock()
	if i := slices.Index(u.runs[:], r); i >= 0 {
		return u.entries[i][s], nil
	}
	entries, err := x.unfold(ctx, r)
	if err != nil {
		return entry{}, err
	}
	u.runs, u.entries = [2]run{r, u.runs[0]}, [2]map[xlog.Segment]entry{entries, u.entries[0]}
	return entries[s], nil
}

// unfold lists the segments of r.
func (x *Index) unfold(ctx context.Context, r run) (map[xlog.Segment]entry, error) {
	part, end := newIndex(x.archive, x.Identity), successor(r.last)
	err := part.listRange(ctx, checksumDir, r.first, end, part.addChecksum)
	if err == nil {
		err = part.listRange(ctx, walDir, r.first, end, part.addFile)
	}
	part.keepOnly(r.first, end)
	return part.segments, err
}

// unfoldAt returns an index in which the runs that hold these segments are not folded.
func (x *Index) unfoldAt(ctx context.Context, segments []xlog.Segment) (*Index, error) {
	x = x.clone()
	for _, s := range segments {
		if i, found := x.runIndex(s); found {
			entries, err := x.unfold(ctx, x.runs[i])
			if err != nil {
				return nil, err
			}
			maps.Copy(x.segments, entries)
			x.runs = slices.Delete(x.runs, i, i+1)
		}
	}
	return x, nil
}

// listRange adds the objects under dir of the segments from from up to end, and a few before.
func (x *Index) listRange(ctx context.Context, dir string, from, end xlog.Segment, add func(bucket.Object)) error {
	limit := x.archive.pageSize()
	for after, stop := dir+pathBefore(from), dir+segmentPath(end); ; {
		page, err := x.archive.Bucket.ListFirst(ctx, dir, after, limit)
		for _, o := range page {
			if after = o.Key; after >= stop {
				return err
			}
			add(o)
		}
		if len(page) < limit {
			return err
		}
	}
}

// storedSize returns the bytes that the objects of s take up. Within a run it is their mean.
func (x *Index) storedSize(s xlog.Segment) int64 {
	if r, folded := x.runOf(s); folded {
		return r.bytes / int64((r.last.End-r.first.Start)/s.Size())
	}
	return sizeOf(x.segments[s].objects)
}
