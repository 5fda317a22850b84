package archive

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

type fataler interface{ Fatal(...any) }

func must(t fataler, err error) {
	if err != nil {
		t.Fatal(err)
	}
}

// putBackup stores a backup that begins and ends in segment n.
func putBackup(t fataler, a *Archive, at time.Time, timeline xlog.Timeline, n int) Backup {
	ctx, begin := context.Background(), xlog.LSN(n*testSegment+40)
	b := Backup{ID: at.UTC().Format(idFormat), Info: Info{
		SystemID: 1, SegmentSize: testSegment, Timeline: timeline, EndTimeline: timeline, BeginLSN: begin, EndLSN: begin + 100, BeginTime: at, EndTime: at,
	}}
	f := File{baseDir + b.ID + "/data.tar", 0, checksum(nil)}
	b.Files = []File{f}
	must(t, cmp.Or(a.putMarker(ctx, f.Key), a.FinishBackup(ctx, b)))
	return b
}

// agedArchive has a backup a day, and perDay segments after each.
func agedArchive(t *testing.T, now time.Time, days, perDay int) (*Archive, *memoryBucket) {
	a, store := newMemoryArchive(0)
	_, err := a.Claim(t.Context(), testIdentity)
	must(t, err)
	store.oldest, store.end = 1, 1+days*perDay
	for day := range days {
		putBackup(t, a, now.AddDate(0, 0, day-days).Add(time.Hour), 1, 1+day*perDay)
	}
	return a, store
}

// routineCosts returns the cost of what an agent does again and again, or a restore does first.
func routineCosts(t *testing.T, days, perDay int) map[string]cost {
	ctx, now := t.Context(), time.Now()
	a, store := agedArchive(t, now, days, perDay)
	dst, copied := agedArchive(t, now, days, perDay)
	var tracker Tracker
	var mirror Mirror
	auditor := &Auditor{Archive: a, Identity: testIdentity, History: xlog.History{{Timeline: 1}}}
	end := func() xlog.LSN { return xlog.LSN(store.end * testSegment) }
	costs := map[string]cost{}
	for range 2 { // the first round lists everything
		store.end += 3
		for name, run := range map[string]func(){
			"restore": func() {
				c, err := a.LoadFrom(ctx, Start{})
				must(t, err)
				if c.NeedsBackup() || c.WAL.End != end() {
					t.Fatalf("the WAL ends at %s", c.WAL.End)
				}
			},
			"survey": func() {
				x, err := a.ListEnd(ctx, testIdentity)
				must(t, err)
				if x.Tip().End != end() {
					t.Fatal(x.Tip())
				}
			},
			"schedule": func() {
				c, err := tracker.Load(ctx, a)
				must(t, err)
				if len(c.Backups) != days || len(c.Ranges()) != 1 || c.Ranges()[0].ToLSN != end() {
					t.Fatal(c.Ranges())
				}
			},
			"audit": func() {
				found, err := auditor.Run(ctx, end(), end(), false)
				must(t, cmp.Or(err, found.Problem))
			},
			"copy": func() {
				costs["copy's destination"] = copied.measure(func() {
					r, err := mirror.Update(ctx, dst, a, Contained)
					must(t, err)
					if r.Objects != 6 {
						t.Fatalf("%+v", r)
					}
				})
			},
		} {
			costs[name] = store.measure(run)
		}
	}
	return costs
}

func TestRoutineCostsDoNotGrowWithAge(t *testing.T) {
	t.Parallel()
	days := testenv.Rounds(30, 2000)
	young, old := routineCosts(t, 10, 500), routineCosts(t, days, 500)
	for name, c := range old {
		t.Logf("%s: %+v after 10 days, %+v after %d", name, young[name], c, days)
		// The end of the WAL is anything up to one page of each kind.
		if c.requests > young[name].requests+6 || c.keys > young[name].keys+2000 || c.requests > 75 {
			t.Errorf("%s costs too much", name)
		}
	}
}

// The audit finds a lost segment in any page, and does not list them all for that.
func TestAuditSweepsOlderWAL(t *testing.T) {
	t.Parallel()
	a, store := agedArchive(t, time.Now(), 1, 4000)
	store.deleted = map[string]bool{}
	auditor := &Auditor{Archive: a, Identity: testIdentity, History: xlog.History{{Timeline: 1}}, ReadWAL: func(_, _ xlog.LSN) ([]byte, error) { return nil, fs.ErrNotExist }}
	audit := func(thorough bool) error {
		end := xlog.LSN(store.end * testSegment)
		found, err := auditor.Run(t.Context(), end, end, thorough)
		must(t, err)
		return found.Problem
	}
	for _, c := range []struct {
		segment, within int
		thorough        bool
	}{{3950, 1, false}, {1, 5, false}, {2000, 5, false}, {3000, 1, true}} {
		must(t, audit(false))
		if cost := store.measure(func() { must(t, audit(false)) }); cost.requests > 20 || cost.keys > 4100 {
			t.Errorf("one audit costs %+v", cost)
		}
		key := segmentKey(walDir, nthSegment(1, c.segment))
		store.deleted[key] = true
		for n := 1; audit(c.thorough) == nil; n++ {
			if n == c.within {
				t.Fatalf("%d audits missed the loss of %s", n, key)
			}
		}
		if problem := audit(false); !strings.Contains(fmt.Sprint(problem), key) {
			t.Errorf("the next audit reports %v", problem)
		}
		clear(store.deleted)
	}
}

func TestMemoryStaysFlat(t *testing.T) {
	days := testenv.Rounds(3, 100)
	a, store := agedArchive(t, time.Now(), days, 10_000)
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, peak, listings := heap(), int64(0), 0
	store.onList = func() {
		listings++
		if listings%(5*days) == 0 {
			peak = max(peak, heap()-before)
		}
	}
	c, err := a.Load(t.Context(), 0)
	must(t, err)
	plan, err := c.PlanPrune(Retention{Backups: 1}, time.Now())
	must(t, cmp.Or(err, a.Prune(t.Context(), plan)))
	if want := (days - 1) * 10_000; plan.Segments != want || store.deletions < 2*want {
		t.Errorf("pruned %d segments with %d deletions", plan.Segments, store.deletions)
	}
	t.Logf("%d segments took %d kB", store.end, peak>>10)
	if peak > 5<<20 {
		t.Error("that is over 5 MB")
	}
}

// emptyGzip stands for a segment, because Copy leaves out one that is not valid gzip.
const emptyGzip = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\x03\x00\x00\x00\x00\x00\x00\x00\x00\x00"

// drawWAL stores segments on up to three timelines, with lost objects and recorded gaps.
func drawWAL(t *rapid.T, a *Archive) xlog.History {
	ctx, h, n := context.Background(), xlog.History{{Timeline: 1}}, rapid.IntRange(1, 4200).Draw(t, "first")
	for timelines := rapid.IntRange(1, 3).Draw(t, "timelines"); ; {
		first, length := n, rapid.IntRange(2, 100).Draw(t, "length")
		for ; n < first+length; n++ {
			s := nthSegment(h.Timeline(), n)
			must(t, cmp.Or(a.putMarker(ctx, segmentKey(checksumDir, s)), a.Bucket.Put(ctx, segmentKey(walDir, s), strings.NewReader(emptyGzip))))
		}
		for _, at := range rapid.SliceOfN(rapid.IntRange(first, n-1), 0, 3).Draw(t, "backups") {
			putBackup(t, a, hour(at), h.Timeline(), at)
		}
		for _, at := range rapid.SliceOfN(rapid.IntRange(first+1, n-1), 0, 2).Draw(t, "faults") {
			s := nthSegment(h.Timeline(), at)
			must(t, a.Bucket.Delete(ctx, segmentKey(walDir, s)))
			if rapid.Bool().Draw(t, "recorded") {
				must(t, cmp.Or(a.Bucket.Delete(ctx, segmentKey(checksumDir, s)), a.PutTail(ctx, s, 1, s.Start, []byte("x"), time.Time{}, "d"), a.PutGap(ctx, s, s.End)))
			}
		}
		if len(h) == timelines {
			must(t, a.PutHistory(ctx, h, 0))
			return h
		}
		n -= rapid.IntRange(0, length-1).Draw(t, "abandoned")
		next, err := xlog.ParseHistory(h.Timeline()+1, fmt.Appendf(h.File(h.Timeline()), "%d\t%s\tx\n", h.Timeline(), xlog.LSN(n*testSegment+500)))
		must(t, err)
		h = next
	}
}

// describe returns what a catalog tells its users. A run gives all its segments one commit time.
func describe(t fataler, c *Catalog) string {
	w := c.WAL
	text := fmt.Sprintln(w.End, w.LastArchived(), w.Tip(), w.HighestTimeline(), c.NeedsBackup(), c.Gaps(), slices.Sorted(maps.Keys(w.histories)))
	for _, r := range c.Ranges() {
		text += fmt.Sprintln(r.From, r.FromLSN, r.ToLSN)
	}
	for _, b := range c.Backups {
		from, err := w.SeekTime(context.Background(), b.BeginLSN, time.Unix(int64(b.BeginLSN/testSegment)+20, 0))
		must(t, err)
		text += fmt.Sprintln(b.ID, c.Restorable(b), w.Gaps(b.BeginLSN), from, w.HasSegments(b.BeginLSN, b.BeginLSN+30*testSegment))
	}
	return text
}

// compareWithFork describes what a primary finds that left the archive's timeline at fork, and
// which of its WAL it is asked for.
func compareWithFork(t fataler, c *Catalog, fork xlog.LSN) (text string) {
	h := c.WAL.History
	own, err := xlog.ParseHistory(9, fmt.Appendf(h.File(h.Timeline()), "%d\t%s\tx\n", h.Timeline(), fork))
	must(t, err)
	read := func(from, to xlog.LSN) ([]byte, error) { text += fmt.Sprintln(from, to); return nil, fs.ErrNotExist }
	result, err := c.WAL.Compare(context.Background(), LocalWAL{own, read, func(xlog.Segment) bool { return true }, nil, nil})
	return fmt.Sprint(text, result, err)
}

// Small pages, which fold most of the WAL, give the same results as one large page.
func TestFoldingChangesNoResult(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		ctx := context.Background()
		a, store := newMemoryArchive(40)
		_, err := a.Claim(ctx, testIdentity)
		must(t, err)
		h := drawWAL(t, a)
		whole, wholeStore := newMemoryArchive(0)
		wholeStore.objects = maps.Clone(store.objects)
		load := func(a *Archive, timeline xlog.Timeline) *Catalog {
			c, err := a.Load(ctx, timeline)
			must(t, err)
			return c
		}
		same := func(what string, got, want *Catalog) {
			if got, want := describe(t, got), describe(t, want); got != want {
				t.Fatalf("%s:\n%s\nwant:\n%s", what, got, want)
			}
		}
		for _, b := range h {
			same("catalog", load(a, b.Timeline), load(whole, b.Timeline))
		}

		folded, unfolded := load(a, 0), load(whole, 0)
		end := unfolded.WAL.End
		fork := max(h.Fork(), end-min(end, 80*testSegment)) + xlog.LSN(rapid.IntRange(1, 180).Draw(t, "fork"))*testSegment/2
		if got, want := compareWithFork(t, folded, fork), compareWithFork(t, unfolded, fork); got != want {
			t.Fatalf("comparison: %s, want %s", got, want)
		}

		dst, _ := newMemoryArchive(40)
		_, err = Copy(ctx, dst, a, nil)
		must(t, err)
		same("copy", load(dst, 0), unfolded)

		var tracker Tracker
		_, err = tracker.Load(ctx, a)
		must(t, err)
		for _, a := range []*Archive{a, whole} {
			plan, err := load(a, 0).PlanPrune(Retention{Backups: 2}, hour(0))
			must(t, cmp.Or(err, a.Prune(ctx, plan)))
		}
		if got, want := slices.Sorted(maps.Keys(store.objects)), slices.Sorted(maps.Keys(wholeStore.objects)); !slices.Equal(got, want) {
			t.Fatalf("a prune left %d objects, want %d", len(got), len(want))
		}
		var tracked *Catalog
		for range len(store.objects)/30 + 3 {
			tracked, err = tracker.Load(ctx, a)
			must(t, err)
		}
		same("tracked catalog", tracked, load(whole, 0))
		reloaded, err := a.Reload(ctx, tracked)
		must(t, err)
		same("reloaded catalog", reloaded, load(whole, 0))
	})
}

// A tracker begins its listings after the pruned WAL. It still notices what changes before that.
func TestTrackerAfterAPrune(t *testing.T) {
	ctx := t.Context()
	a, store := newMemoryArchive(0)
	_, err := a.Claim(ctx, testIdentity)
	must(t, err)
	h, err := xlog.ParseHistory(3, fmt.Appendf(nil, "1\t%s\tx\n2\t%s\tx\n", xlog.LSN(testSegment+8), xlog.LSN(2*testSegment+8)))
	must(t, cmp.Or(err, a.PutHistory(ctx, h, 0)))
	putSegments := func(from, end int) {
		for n := from; n < end; n++ {
			must(t, cmp.Or(a.putMarker(ctx, segmentKey(walDir, nthSegment(3, n))), a.putMarker(ctx, segmentKey(checksumDir, nthSegment(3, n)))))
		}
	}
	var tracker Tracker
	load := func() *Catalog {
		c, err := tracker.Load(ctx, a)
		must(t, err)
		return c
	}
	putSegments(10, 60)
	putBackup(t, a, hour(50), 3, 50)
	load()
	for _, want := range []int{40, 0} {
		c, err := a.Reload(ctx, load())
		must(t, err)
		plan, err := c.PlanPrune(Retention{Backups: 1}, hour(60))
		must(t, cmp.Or(err, a.Prune(ctx, plan)))
		if plan.Segments != want {
			t.Errorf("pruned %d segments, want %d", plan.Segments, want)
		}
	}
	tracked := load()
	if tracked.WAL.from != nthSegment(3, 50) || len(tracked.WAL.histories) != 2 {
		t.Fatalf("the listing begins at %s, and has the histories %v", tracked.WAL.from.Name(), tracked.WAL.histories)
	}

	must(t, store.Delete(ctx, historyKey(2)+gzipSuffix))
	if histories := load().WAL.histories; len(histories) != 1 {
		t.Errorf("after the loss of a history file: %v", histories)
	}

	putSegments(10, 50)
	old := putBackup(t, a, hour(10), 3, 10)
	c, err := a.Reload(ctx, tracked)
	must(t, err)
	if len(c.Backups) != 2 || !c.Restorable(old) {
		t.Errorf("a backup that was copied back is not restorable: %v", c.Ranges())
	}
}

// A mirror repairs an old segment of the copy, and finds one of another history.
func TestMirrorSweepsOlderWAL(t *testing.T) {
	ctx, now := t.Context(), time.Now()
	a, _ := agedArchive(t, now, 1, 3000)
	dst, store := agedArchive(t, now, 1, 3000)
	var mirror Mirror
	sweep := func() (objects int, err error) {
		for n := 0; n < 5 && err == nil; n++ {
			var r CopyResult
			r, err = mirror.Update(ctx, dst, a, Contained)
			objects += r.Objects
		}
		return objects, err
	}
	_, err := sweep()
	must(t, err)
	s := nthSegment(1, 1000)
	store.deleted = map[string]bool{segmentKey(walDir, s): true}
	if objects, err := sweep(); objects != 1 || err != nil {
		t.Errorf("copied %d objects: %v", objects, err)
	}
	store.deleted[segmentKey(checksumDir, s)] = true
	must(t, store.Put(ctx, segmentKey(checksumDir, s)+"1", io.MultiReader()))
	if _, err := sweep(); !strings.Contains(fmt.Sprint(err), ErrOtherCluster.Error()) {
		t.Errorf("with another segment: %v", err)
	}
}

// A copy or an outage may leave a timeline with tails only, and its first segment much later.
func TestTailsOfANewTimelineBeforeAGap(t *testing.T) {
	for _, fork := range []int{2, 3} { // the old timeline has no tail, or has one in segment 2
		ctx := t.Context()
		a, _ := newMemoryArchive(0)
		_, err := a.Claim(ctx, testIdentity)
		must(t, err)
		h, err := xlog.ParseHistory(2, fmt.Appendf(nil, "1\t%s\tx\n", xlog.LSN(fork*testSegment+8)))
		must(t, cmp.Or(err, a.PutHistory(ctx, h, 0)))
		for _, s := range []xlog.Segment{nthSegment(1, 1), nthSegment(2, 9)} {
			must(t, cmp.Or(a.putMarker(ctx, segmentKey(walDir, s)), a.putMarker(ctx, segmentKey(checksumDir, s))))
		}
		if s := nthSegment(1, 2); fork == 3 {
			must(t, a.PutTail(ctx, s, 1, s.Start, make([]byte, testSegment), time.Time{}, "d"))
		}
		s := nthSegment(2, fork)
		must(t, a.PutTail(ctx, s, 2, s.Start, make([]byte, 64), time.Time{}, "d"))
		b := putBackup(t, a, time.Now(), 1, 1)
		c, err := a.Load(ctx, 0)
		must(t, err)
		if end, _ := c.WAL.Reach(b.BeginLSN); end != s.Start+64 {
			t.Errorf("with a fork in segment %d, the backup reaches %s, want %s", fork, end, s.Start+64)
		}
	}
}

// A copy may lack the segment in which the next timeline began, if its source has pruned that.
func TestTailsBeforeAForkWhoseSegmentIsMissing(t *testing.T) {
	for _, children := range []xlog.Timeline{1, 2} {
		ctx := t.Context()
		a, _ := newMemoryArchive(0)
		_, err := a.Claim(ctx, testIdentity)
		must(t, err)
		s, text := nthSegment(1, 2), []byte{}
		for parent := xlog.Timeline(1); parent <= children; parent++ {
			text = fmt.Appendf(text, "%d\t%s\tx\n", parent, s.Start+xlog.LSN(parent)*80)
		}
		h, err := xlog.ParseHistory(children+1, text)
		must(t, cmp.Or(err, a.PutHistory(ctx, h, 0)))
		for _, s := range []xlog.Segment{nthSegment(1, 1), nthSegment(children+1, 9)} {
			must(t, cmp.Or(a.putMarker(ctx, segmentKey(walDir, s)), a.putMarker(ctx, segmentKey(checksumDir, s))))
		}
		kept := bytes.Repeat([]byte{7}, 64)
		must(t, a.PutTail(ctx, s, 1, s.Start, kept, time.Time{}, Digest(kept)))
		must(t, a.PutTail(ctx, s, 1, s.Start+64, kept, time.Time{}, "d")) // runs past the fork
		b := putBackup(t, a, time.Now(), 1, 1)
		c, err := a.Load(ctx, 0)
		must(t, err)
		end, _ := c.WAL.Reach(b.BeginLSN)
		if gap := c.WAL.Gaps(b.BeginLSN)[0]; end != s.Start+64 || gap.Start != end {
			t.Fatalf("the backup reaches %s, and the gap begins at %s, want %s", end, gap.Start, s.Start+64)
		}
		if data, err := c.WAL.ReadSegment(ctx, c.WAL.Segment(s.Start), end); err != nil || !bytes.Equal(data, kept) {
			t.Errorf("read %x, %v", data, err)
		}
	}
}
