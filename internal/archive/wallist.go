package archive

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// This file lists WAL one page of checksums at a time. Each full page is folded, and the rest is
// the end of the archive, where a primary may be writing.

// pageSize is how many keys S3 returns for one request.
func (a *Archive) pageSize() int { return cmp.Or(a.page, 1000) }

// startsRun makes runs begin at the same segments in every listing. Three fit into a page.
func (x *Index) startsRun(s xlog.Segment) bool {
	return int(s.Start/s.Size())%(x.archive.pageSize()*28/100) == 0
}

// pathBefore returns a name that precedes the keys of s, even if it is uncompressed.
func pathBefore(s xlog.Segment) string {
	if s.End == 0 {
		return ""
	}
	path := segmentPath(s)
	return path[:len(path)-1]
}

// ListWAL lists the WAL from segment from on, including all later timelines. The
// zero Segment lists everything. It costs two requests per 840 segments.
func (a *Archive) ListWAL(ctx context.Context, id Identity, from xlog.Segment) (*Index, error) {
	x := newIndex(a, id)
	x.from, x.sweep, x.recent = from, from, from
	if err := x.listRecent(ctx); err != nil {
		return nil, err
	}
	return x, nil
}

// refresh returns a newer listing at a cost that does not depend on the archive's size. It lists
// the end of the archive, and one of the older pages in turn.
func (x *Index) refresh(ctx context.Context) (*Index, error) {
	if x.recent == x.from {
		return x.relist(ctx)
	}
	x = x.clone()
	part, end, err := x.listChecksums(ctx, x.sweep)
	if err != nil {
		return nil, err
	}
	if end.End == 0 || end.Compare(x.recent) > 0 {
		end = x.recent
	}
	if err := x.addOlder(ctx, part, x.sweep, end); err != nil {
		return nil, err
	}
	x.sweep = end
	if end == x.recent {
		x.sweep = x.from
	}
	if err := x.listRecent(ctx); err != nil {
		return nil, err
	}
	if x.segments[x.recent].sha256 == "" { // pruned, lost or replaced: what is known of the rest is in doubt
		return x.relist(ctx)
	}
	return x, nil
}

// relist returns a new listing of all WAL from x.from on.
func (x *Index) relist(ctx context.Context) (*Index, error) {
	fresh, err := x.archive.ListWAL(ctx, x.Identity, x.from)
	if err != nil || !x.skipsPruned {
		return fresh, err
	}
	fresh.skipsPruned, fresh.olderHistory = true, x.olderHistory
	for t, file := range x.histories {
		if t <= x.from.Timeline {
			fresh.histories[t] = file
		}
	}
	return fresh, nil
}

func (x *Index) clone() *Index {
	c := *x
	c.segments, c.histories, c.runs, c.unfolded = maps.Clone(x.segments), maps.Clone(x.histories), slices.Clone(x.runs), &unfolded{}
	return &c
}

// listRecent lists everything from x.recent on, and advances that.
func (x *Index) listRecent(ctx context.Context) error {
	for {
		part, end, err := x.listChecksums(ctx, x.recent)
		if err != nil {
			return err
		} else if end.End == 0 {
			return x.addEnd(ctx, part)
		}
		if err := x.addOlder(ctx, part, x.recent, end); err != nil {
			return err
		}
		x.recent = end
	}
}

// listChecksums returns an index of one page of checksums. If more may follow, it also returns
// the archived segment at which the next page begins.
func (x *Index) listChecksums(ctx context.Context, from xlog.Segment) (part *Index, next xlog.Segment, err error) {
	limit := x.archive.pageSize()
	page, err := x.archive.Bucket.ListFirst(ctx, checksumDir, checksumDir+pathBefore(from), limit)
	part = newIndex(x.archive, x.Identity)
	for _, o := range page {
		part.addChecksum(o)
	}
	if len(page) < limit {
		return part, next, err
	}
	all := slices.DeleteFunc(part.sorted(), func(s xlog.Segment) bool { return s.Compare(from) <= 0 || part.segments[s].sha256 == "" })
	all = all[:max(len(all)-max(limit/10, 2*MaxBatch), 0)] // the end of the archive is never folded
	if len(all) == 0 {                                     // the page holds other keys
		return part, next, part.list(ctx, checksumDir, page[limit-1].Key[len(checksumDir):], part.addChecksum)
	}
	for _, s := range slices.Backward(all) {
		if x.startsRun(s) {
			return part, s, nil
		}
	}
	return part, all[len(all)-1], nil
}

// addOlder replaces what x has from from up to end. part has the checksums.
func (x *Index) addOlder(ctx context.Context, part *Index, from, end xlog.Segment) (err error) {
	part.keepOnly(from, end)
	archived := append(part.sorted(), end)
	holes := archived[0] != from
	for i := 1; i < len(archived) && err == nil; i++ {
		if next := successor(archived[i-1]); next != archived[i] {
			holes, err = true, part.listHole(ctx, next, archived[i])
		}
	}
	if err == nil {
		err = part.listRange(ctx, walDir, from, end, part.addFile)
	}
	if err == nil && holes {
		err = part.listGaps(ctx, from, end)
	}
	if err != nil {
		return err
	}
	part.keepOnly(from, end)
	part.sortTails()
	part.fold()
	x.replace(from, end, part)
	return nil
}

// addEnd replaces what x has from x.recent on. part has the checksums.
//
// The order of the listings makes the result consistent while a primary writes:
// a tail is deleted only after its checksum is stored, which follows its segment.
func (x *Index) addEnd(ctx context.Context, part *Index) error {
	after := pathBefore(x.recent)
	later := after
	if archived := part.sorted(); len(archived) > 0 {
		later = segmentPath(successor(archived[len(archived)-1]))
	}
	err := part.listTails(ctx, x.recent)
	if err == nil {
		err = part.list(ctx, checksumDir, later, part.addChecksum)
	}
	if err == nil {
		err = part.list(ctx, walDir, after, part.addFile)
	}
	if err == nil {
		err = part.listGaps(ctx, x.recent, afterAll)
	}
	if err != nil {
		return err
	}
	part.sortTails()
	part.dropInterruptedBatch()
	if x.recent != x.from {
		part.keepOnly(x.recent, afterAll)
	}
	x.replace(x.recent, afterAll, part)
	return nil
}

// afterAll follows every segment.
var afterAll = xlog.Segment{Timeline: 1<<32 - 1, Start: 1<<64 - 1}

func within(s, from, end xlog.Segment) bool { return s.Compare(from) >= 0 && s.Compare(end) < 0 }

func (x *Index) keepOnly(from, end xlog.Segment) {
	maps.DeleteFunc(x.segments, func(s xlog.Segment, _ entry) bool { return !within(s, from, end) })
}

// replace puts part in the place of the segments from from up to end.
func (x *Index) replace(from, end xlog.Segment, part *Index) {
	i, _ := x.runIndex(from)
	j, straddles := x.runIndex(end)
	if straddles && x.runs[j].first != end { // the next page replaces the rest
		x.runs[j].first, x.runs[j].contents = end, 0
	}
	x.runs = slices.Replace(x.runs, i, j, part.runs...)
	maps.DeleteFunc(x.segments, func(s xlog.Segment, _ entry) bool { return within(s, from, end) })
	maps.DeleteFunc(x.histories, func(t xlog.Timeline, _ bucket.Object) bool { return within(xlog.Segment{Timeline: t}, from, end) })
	maps.Copy(x.segments, part.segments)
	maps.Copy(x.histories, part.histories)
}

func (x *Index) fold() {
	for _, s := range x.sorted() {
		e, n := x.segments[s], len(x.runs)
		if !e.plain() {
			continue
		}
		if n == 0 || successor(x.runs[n-1].last) != s || x.startsRun(s) {
			x.runs = append(x.runs, run{first: s})
		}
		x.runs[len(x.runs)-1].add(s, e)
		delete(x.segments, s)
	}
}

// sortTails puts a tail that replaces damaged ones first.
func (x *Index) sortTails() {
	for _, e := range x.segments {
		slices.SortStableFunc(e.tails, func(a, b tail) int {
			return cmp.Or(cmp.Compare(a.start, b.start), cmp.Compare(a.size, b.size), cmp.Compare(b.end, a.end))
		})
	}
}

// listGaps adds the recorded gaps, and the tails that precede those from from up to end.
func (x *Index) listGaps(ctx context.Context, from, end xlog.Segment) error {
	err := x.list(ctx, gapDir, "", x.addGap)
	for _, s := range x.sorted() {
		if err == nil && x.segments[s].gapEnd != 0 && within(s, from, end) {
			err = x.listRun(ctx, s)
		}
	}
	return err
}
