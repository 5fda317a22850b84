package archive

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// lsnAt returns a position within a segment of syntheticCatalog.
func lsnAt(segment int) xlog.LSN { return xlog.LSN(segment*testSegment + 100) }

func forkAt(t xlog.Timeline, segment int) cluster.Branch {
	return cluster.Branch{Timeline: t, Fork: cluster.LSN(lsnAt(segment))}
}

// rollbackAt is the record of a timeline that ends in segment n at hour n, with the backup of hour 10.
func rollbackAt(t xlog.Timeline, n int) Rollback {
	return Rollback{archiveapi.Tip{Timeline: t, End: lsnAt(n), LastCommit: hour(n)}, hour(10).Format(idFormat)}
}

// rolledBackCatalog is syntheticCatalog with further timelines, which reach segment 39 too, and with
// records. Each backup is on the catalog's history.
func rolledBackCatalog(t *testing.T, starts []int, forks []cluster.Branch, records ...Rollback) *Catalog {
	c := syntheticCatalog(starts)
	history := append(xlog.History{{Timeline: 1}}, forks...)
	for _, b := range forks {
		for at := xlog.LSN(b.Fork); at <= lsnAt(39); at += testSegment {
			c.WAL.addFile(bucket.Object{Key: walDir + segmentPath(wal.SegmentAt(b.Timeline, at, testSegment))})
		}
	}
	c.WAL = c.WAL.Stream(history)
	for i := range c.Backups {
		b := &c.Backups[i]
		b.Timeline, b.EndTimeline, b.BeginTime = history.Before(b.BeginLSN).Timeline(), history.Before(b.EndLSN).Timeline(), b.EndTime
	}
	a := writtenArchive(t, "", false)
	for _, r := range records {
		must(t, a.PutRollback(t.Context(), r))
	}
	var err error
	c.lost, err = a.Bucket.List(t.Context(), lostDir, "")
	must(t, err)
	return c
}

func sameRollback(a, b Rollback) bool {
	return a.Timeline == b.Timeline && a.End == b.End && a.LastCommit.Equal(b.LastCommit) && a.Backup == b.Backup
}

func TestWhatRollbacksGaveUp(t *testing.T) {
	type timelines map[int]xlog.Timeline // by hour
	first, retry, second := rollbackAt(1, 20), rollbackAt(1, 25), rollbackAt(2, 30)
	for name, c := range map[string]struct {
		forks         []cluster.Branch
		records, want []Rollback
		at            timelines
	}{
		"a failover":                 {[]cluster.Branch{forkAt(2, 15)}, nil, nil, timelines{18: 0}},
		"a rollback":                 {[]cluster.Branch{forkAt(2, 15)}, []Rollback{first}, []Rollback{first}, timelines{12: 1, 18: 1, 20: 1, 21: 0}},
		"abandoned":                  {nil, []Rollback{first}, nil, timelines{18: 0, 21: 0}},
		"abandoned, then a failover": {[]cluster.Branch{forkAt(2, 22)}, []Rollback{first}, nil, timelines{18: 0, 21: 0}},
		"abandoned, then repeated":   {[]cluster.Branch{forkAt(2, 15)}, []Rollback{first, retry}, []Rollback{retry}, timelines{18: 1, 23: 1, 26: 0}},
		"undone":                     {[]cluster.Branch{forkAt(3, 20)}, []Rollback{first, second}, []Rollback{second}, timelines{18: 0, 25: 2, 31: 0}},
		"rolled back further":        {[]cluster.Branch{forkAt(3, 12)}, []Rollback{first, second}, []Rollback{first, second}, timelines{18: 1, 25: 2, 31: 0}},
		"read on an older timeline":  {nil, []Rollback{first, second}, nil, timelines{18: 0, 25: 0}},
	} {
		catalog := rolledBackCatalog(t, []int{10}, c.forks, c.records...)
		if got := catalog.RolledBack(); !slices.EqualFunc(got, c.want, sameRollback) {
			t.Errorf("%s: rolled back %v, want %v", name, got, c.want)
		}
		if got := catalog.Undoable(); !slices.EqualFunc(got, c.want, sameRollback) {
			t.Errorf("%s: undoable %v, want %v", name, got, c.want)
		}
		for n, want := range c.at {
			if got := catalog.TimelineAt(hour(n)); got != want {
				t.Errorf("%s: timeline %d at hour %d, want %d", name, got, n, want)
			}
		}
		if lost := parseLost(catalog.lost); len(lost) > 0 {
			t.Errorf("%s: %v count as lost", name, lost)
		}
	}
}

func TestRollbackWithoutItsBackupIsNotUndoable(t *testing.T) {
	c := rolledBackCatalog(t, []int{30}, []cluster.Branch{forkAt(2, 15)}, rollbackAt(1, 20))
	if len(c.RolledBack()) != 1 || len(c.Undoable()) != 0 {
		t.Errorf("rolled back %v, undoable %v", c.RolledBack(), c.Undoable())
	}
}

func TestGivenUpTimelineThatLacksItsEnd(t *testing.T) {
	for end, want := range map[int]bool{20: false, 1000: true} {
		if _, missing := rolledBackCatalog(t, []int{10}, nil, rollbackAt(1, end)).MissingEnd(); missing != want {
			t.Errorf("a record at segment %d: missing is %t", end, missing)
		}
	}
}

// prunedOf returns how many segments of a timeline a plan deletes.
func prunedOf(p PrunePlan, t xlog.Timeline) (n int) {
	for s := range p.segments() {
		if s.Timeline == t {
			n++
		}
	}
	return n
}

func TestHoldForTheUndoOfARollback(t *testing.T) {
	const day = 24 * time.Hour
	r := rollbackAt(1, 20)
	for name, c := range map[string]struct {
		starts []int
		fork   int
		keep   Retention
		age    time.Duration
		held   bool
	}{
		"within a day":                {[]int{10, 30}, 15, Retention{Backups: 1}, day - time.Second, true},
		"after a day":                 {[]int{10, 30}, 15, Retention{Backups: 1}, day, false},
		"a shorter keep_for":          {[]int{10, 30}, 15, Retention{Window: time.Hour}, day - time.Second, true},
		"within a longer keep_for":    {[]int{10, 12}, 15, Retention{Window: 3 * day}, 3*day - time.Second, true},
		"after a longer keep_for":     {[]int{10, 12}, 15, Retention{Window: 3 * day}, 3 * day, false},
		"too few backups since":       {[]int{10, 12, 30}, 15, Retention{Backups: 2}, 30 * day, true},
		"enough backups since":        {[]int{10, 25, 30}, 15, Retention{Backups: 2}, day, false},
		"abandoned or undone at once": {[]int{10, 30}, 20, Retention{Backups: 1}, 12 * time.Hour, false},
	} {
		p, err := rolledBackCatalog(t, c.starts, []cluster.Branch{forkAt(2, c.fork)}, r).PlanPrune(c.keep, r.LastCommit.Add(c.age))
		must(t, err)
		if held := strings.Contains(p.KeptBecause[r.Backup], "undoing the rollback of timeline 1"); held != c.held || slices.Contains(p.Delete, r.Backup) == c.held {
			t.Errorf("%s: %+v", name, p)
		}
		if c.held && prunedOf(p, 1) != 10 {
			t.Errorf("%s: %d segments of the old timeline go, want only the 10 before its backup", name, prunedOf(p, 1))
		}
	}
}

// The rollback went to a time before the backup that its undo needs.
func TestHoldOfABackupOnTheGivenUpTimeline(t *testing.T) {
	r := rollbackAt(1, 20)
	c := rolledBackCatalog(t, []int{2, 10, 30}, []cluster.Branch{forkAt(2, 5)}, r)
	c.Backups[1].Timeline, c.Backups[1].EndTimeline = 1, 1
	p, err := c.PlanPrune(Retention{Backups: 1}, hour(40))
	must(t, err)
	if !slices.Equal(p.Keep, []string{r.Backup, c.Backups[2].ID}) || prunedOf(p, 1) != 10 {
		t.Errorf("%d segments of the old timeline go: %+v", prunedOf(p, 1), p)
	}
}

// The old timeline reaches further than the backup of the new one, so its LSNs alone would keep it.
func TestGivenUpWALGoesWithTheLastBackupThatLeadsThere(t *testing.T) {
	now := hour(100)
	for name, c := range map[string]struct {
		change func(*Catalog)
		want   int // of the 40 segments of timeline 1
	}{
		"no backup leads there":    {func(*Catalog) {}, 40},
		"one is pinned with WAL":   {func(c *Catalog) { c.Backups[0].Pin = PinFull }, 10},
		"one is the last verified": {func(c *Catalog) { c.Backups[0].Verification = &Verification{OK: true} }, 10},
		"one is pinned alone":      {func(c *Catalog) { c.Backups[0].Pin = PinStandalone }, 28},
		"a backup is running": {func(c *Catalog) {
			c.unfinished = []Backup{{ID: now.Format(idFormat), objects: []bucket.Object{{Modified: now}}}}
		}, 30},
		"no backup is healthy": {func(c *Catalog) { c.Backups = nil }, 0},
	} {
		catalog := rolledBackCatalog(t, []int{10, 30}, []cluster.Branch{forkAt(2, 15)}, Rollback{archiveapi.Tip{Timeline: 1, End: lsnAt(39), LastCommit: hour(20)}, hour(10).Format(idFormat)})
		c.change(catalog)
		p, err := catalog.PlanPrune(Retention{Backups: 1}, now)
		must(t, err)
		if got := prunedOf(p, 1); got != c.want {
			t.Errorf("%s: %d segments of the old timeline go, want %d", name, got, c.want)
		}
		for s := range p.segments() {
			if s.Timeline == 2 && s.End > lsnAt(30) {
				t.Errorf("%s: segment %s of the new history goes", name, s.Name())
			}
		}
	}
}

func TestOnlyTheRecordedTipIsGivenUp(t *testing.T) {
	tip := archiveapi.Tip{Timeline: 2, End: 1000}
	for name, c := range map[string]struct {
		givenUp archiveapi.Tip
		found   Comparison
		want    Relation
	}{
		"the recorded tip":  {tip, Comparison{Relation: Forked, Tip: tip}, Contained},
		"a part of it":      {tip, Comparison{Relation: Forked, Tip: archiveapi.Tip{Timeline: 2, End: 999}}, Contained},
		"later WAL":         {tip, Comparison{Relation: Forked, Tip: archiveapi.Tip{Timeline: 2, End: 1001}}, Forked},
		"an older timeline": {tip, Comparison{Relation: Forked, Tip: archiveapi.Tip{Timeline: 1, End: 1000}}, Forked},
		"a newer timeline":  {tip, Comparison{Relation: Forked, Tip: archiveapi.Tip{Timeline: 3, End: 1000}}, Forked},
		"other WAL":         {tip, Comparison{Relation: Conflict, Tip: tip}, Conflict},
		"nothing compared":  {tip, Comparison{Relation: Unknown, Tip: tip}, Unknown},
		"no rollback":       {archiveapi.Tip{}, Comparison{Relation: Forked, Tip: tip}, Forked},
	} {
		if got := (Standing{GivenUp: c.givenUp}).Judge(c.found); got.Relation != c.want || got.Tip != c.found.Tip {
			t.Errorf("%s: %+v, want relation %d", name, got, c.want)
		}
	}
}

// A rollback that was abandoned has left its record, and a forced failover then loses the same commits.
func TestRecordOfARollbackHidesNoLoss(t *testing.T) {
	tip := archiveapi.Tip{Timeline: 1, End: firstSegment.Start + 3, LastCommit: hour(2)}
	for name, c := range map[string]struct {
		rolledBack []xlog.Timeline
		want       int
	}{
		"left by a rollback": {[]xlog.Timeline{1}, 0},
		"left by a failover": {nil, 1},
	} {
		a := writtenArchive(t, "ABC", false)
		must(t, a.PutRollback(t.Context(), Rollback{tip, hour(0).Format(idFormat)}))
		x, err := a.ListWAL(t.Context(), testIdentity, xlog.Segment{})
		must(t, err)
		own := LocalWAL{History: xlog.History{{Timeline: 1}, {Timeline: 2, Fork: cluster.LSN(firstSegment.Start + 2)}}, RolledBack: c.rolledBack,
			Read: func(from, to xlog.LSN) ([]byte, error) { return make([]byte, to-from), nil }}
		must(t, x.recordLost(t.Context(), own))
		catalog, err := a.Load(t.Context(), 0)
		must(t, err)
		if len(catalog.Lost) != c.want || c.want > 0 && catalog.Lost[0].End != tip.End {
			t.Errorf("%s: lost %v", name, catalog.Lost)
		}
	}
}
