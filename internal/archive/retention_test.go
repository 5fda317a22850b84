package archive

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const testSegment = 1 << 20

// syntheticCatalog has one segment per hour, and a two-segment backup at each start.
func syntheticCatalog(starts []int) *Catalog {
	x := newIndex(nil, Identity{SystemID: 1, SegmentSize: testSegment})
	for n := range xlog.LSN(40) {
		x.addFile(bucket.Object{Key: walDir + segmentPath(wal.SegmentAt(1, n*testSegment, testSegment))})
	}
	c := &Catalog{WAL: x.Stream(xlog.History{{Timeline: 1}})}
	for _, n := range starts {
		begin := xlog.LSN(n*testSegment + 40)
		c.Backups = append(c.Backups, Backup{ID: hour(n).Format(idFormat), Files: []File{{}}, Info: Info{
			SystemID: 1, Timeline: 1, EndTimeline: 1, BeginLSN: begin, EndLSN: begin + testSegment, EndTime: hour(n),
		}})
	}
	return c
}

func hour(n int) time.Time { return time.Date(2026, 1, 1, n, 0, 0, 0, time.UTC) }

func TestRetentionKeepsWhatKeptBackupsNeed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		starts := rapid.SliceOfNDistinct(rapid.IntRange(1, 38), 0, 8, rapid.ID).Draw(t, "starts")
		slices.Sort(starts)
		c := syntheticCatalog(starts)
		for i := range c.Backups {
			c.Backups[i].Pin = rapid.SampledFrom([]Pin{PinNone, PinNone, PinNone, PinStandalone, PinFull}).Draw(t, "pin")
			c.Backups[i].Verification = rapid.SampledFrom([]*Verification{nil, {OK: true}, {}}).Draw(t, "verification")
		}
		r := Retention{Backups: rapid.IntRange(0, 3).Draw(t, "backups"), Window: time.Duration(rapid.IntRange(0, 30).Draw(t, "hours")) * time.Hour}
		p, err := c.PlanPrune(r, hour(40))
		if err != nil {
			t.Fatal(err)
		}
		maps.DeleteFunc(c.WAL.segments, func(s xlog.Segment, _ entry) bool { return p.obsolete(s) })
		newer, covered, verified := 0, false, false
		for _, b := range slices.Backward(c.Backups) {
			needed := r == Retention{} || newer < max(r.Backups, 1) || !covered
			if v := b.Verification; v != nil && v.OK && !verified {
				needed, verified = true, true
			}
			kept := slices.Contains(p.Keep, b.ID)
			if kept != (needed || b.Pin != PinNone) || kept == slices.Contains(p.Delete, b.ID) || kept == (p.KeptBecause[b.ID] == "") {
				t.Fatalf("backup %s: %+v", b.ID, p)
			}
			if kept && !c.Restorable(b) || (needed || b.Pin == PinFull) && len(c.WAL.Gaps(b.BeginLSN)) > 0 {
				t.Fatalf("backup %s lost WAL", b.ID)
			}
			if c.healthy(b) {
				newer, covered = newer+1, hour(40).Sub(b.EndTime) >= r.Window
			}
		}
	})
}

func TestPruneRefusesBackupsOfTwoSystems(t *testing.T) {
	c := syntheticCatalog([]int{10, 20})
	c.Backups[1].SystemID = 2 // as after pg_upgrade
	if _, err := c.PlanPrune(Retention{Backups: 1}, hour(40)); !errors.Is(err, ErrOtherCluster) {
		t.Error(err)
	}
}

func TestPruneSparesARunningBackup(t *testing.T) {
	c := syntheticCatalog([]int{20})
	c.unfinished = []Backup{{ID: hour(10).Format(idFormat), objects: []bucket.Object{{Modified: hour(30)}}}}
	for now, want := range map[int][2]int{40: {0, 0}, 60: {1, 20}} {
		if p, err := c.PlanPrune(Retention{Backups: 1}, hour(now)); err != nil || [2]int{len(p.Delete), p.Segments} != want {
			t.Errorf("at hour %d: %+v, %v", now, p, err)
		}
	}
}

func TestRetentionFollowsChains(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		starts := rapid.SliceOfNDistinct(rapid.IntRange(1, 38), 1, 10, rapid.ID).Draw(t, "starts")
		slices.Sort(starts)
		c := syntheticCatalog(starts)
		for i := range c.Backups {
			b := &c.Backups[i]
			b.Pin = rapid.SampledFrom([]Pin{PinNone, PinNone, PinNone, PinNone, PinStandalone, PinFull}).Draw(t, "pin")
			b.Verification = rapid.SampledFrom([]*Verification{nil, nil, {OK: true}, {}}).Draw(t, "verification")
			if back := rapid.IntRange(0, min(i, 2)).Draw(t, "parent"); back > 0 {
				b.ID += incrementalSuffix
				b.BuildOn(c.Backups[i-back])
			}
		}
		r := Retention{Backups: rapid.IntRange(1, 3).Draw(t, "backups"), Window: time.Duration(rapid.IntRange(0, 30).Draw(t, "hours")) * time.Hour}
		p, err := c.PlanPrune(r, hour(40))
		if err != nil {
			t.Fatal(err)
		}
		before := slices.Clone(c.Backups)
		maps.DeleteFunc(c.WAL.segments, func(s xlog.Segment, _ entry) bool { return p.obsolete(s) })
		c.Backups = linkAll(slices.DeleteFunc(c.Backups, func(b Backup) bool { return slices.Contains(p.Delete, b.ID) }), nil)
		fulls, covered, verified, required := 0, false, false, map[string]bool{}
		for _, b := range slices.Backward(before) {
			needed := fulls < r.Backups || !covered
			if v := b.Verification; v != nil && v.OK && !verified {
				needed, verified = true, true
			}
			if needed || b.Pin != PinNone {
				for _, part := range b.Chain() {
					required[part.ID] = true
				}
			}
			kept, err := c.Backup(b.ID)
			switch {
			case required[b.ID] != (err == nil):
				t.Fatalf("backup %s: kept %v, deleted %v", b.ID, p.Keep, p.Delete)
			case err == nil && (!c.Restorable(kept) || len(c.listedDamage(kept)) > 0):
				t.Fatalf("backup %s is broken: %v", b.ID, c.listedDamage(kept))
			case (needed || b.Pin == PinFull) && len(c.WAL.Gaps(b.Full().BeginLSN)) > 0:
				t.Fatalf("backup %s lost WAL", b.ID)
			case !b.Incremental() && c.healthy(b):
				fulls, covered = fulls+1, hour(40).Sub(b.EndTime) >= r.Window
			}
		}
	})
}

func TestHoldOfTheLastVerifiedBackup(t *testing.T) {
	for name, c := range map[string]struct {
		now      time.Time
		newest   *Verification
		inUse    string
		segments int
	}{
		"recent":            {hour(40), nil, "", 10},
		"expired":           {hour(10).Add(archiveapi.VerifiedHold), nil, "", 18},
		"a newer one fails": {hour(10).Add(archiveapi.VerifiedHold), &Verification{}, "", 10},
		"being verified":    {hour(10).Add(archiveapi.VerifiedHold), nil, hour(10).Format(idFormat), 10},
	} {
		catalog := syntheticCatalog([]int{10, 20, 30})
		catalog.Backups[0].Verification, catalog.Backups[2].Verification = &Verification{OK: true}, c.newest
		keep := 2
		if c.newest != nil {
			keep = 1
		}
		p, err := catalog.PlanPrune(Retention{Backups: keep, InUse: c.inUse}, c.now)
		if err != nil || len(p.Keep) != 3 || p.Segments != c.segments {
			t.Errorf("%s: %+v, %v", name, p, err)
		}
	}
}
