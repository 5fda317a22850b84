package archive

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
)

// Another host prunes before each request of a listing in turn.
func TestListingDuringAPruneShowsNoLoss(t *testing.T) {
	for name, load := range map[string]func(*Archive) (*Catalog, error){
		"Load":    func(a *Archive) (*Catalog, error) { return a.Load(t.Context(), 0) },
		"Tracker": func(a *Archive) (*Catalog, error) { return new(Tracker).Load(t.Context(), a) },
	} {
		for at, requests := 1, 1; at <= requests; at++ {
			pruner, plan := archiveToPrune(t)
			faulty, reader := &buckettest.Faulty{Bucket: pruner.Bucket}, *pruner
			reader.Bucket, requests = faulty, 0
			var mu sync.Mutex
			faulty.SetHook(func(buckettest.Op, string) error {
				mu.Lock()
				defer mu.Unlock()
				requests++
				if requests == at {
					return pruner.Prune(t.Context(), plan)
				}
				return nil
			})
			c, err := load(&reader)
			must(t, err)
			if len(c.Gaps()) > 0 || c.NeedsBackup() {
				t.Errorf("%s, request %d: gaps %v in %d backups", name, at, c.Gaps(), len(c.Backups))
			}
			for _, b := range c.Backups {
				if b.Damage != nil {
					t.Errorf("%s, request %d: %v", name, at, b.Damage)
				}
			}
		}
	}
}

func TestInterruptedPruneHidesNoDamage(t *testing.T) {
	a, plan := archiveToPrune(t)
	must(t, a.notePruned(t.Context(), plan.Delete))
	must(t, a.Bucket.Delete(t.Context(), baseDir+plan.Delete[0]+infoName))
	c, err := a.Load(t.Context(), 0)
	must(t, err)
	if len(c.Backups) != 3 || c.Backups[0].Damage == nil {
		t.Errorf("listed %+v", c.Backups)
	}
}

// archiveToPrune has three backups, and a plan that keeps one.
func archiveToPrune(t *testing.T) (*Archive, PrunePlan) {
	a, store := agedArchive(t, hour(0), 3, 4)
	store.deleted = map[string]bool{}
	c, err := a.Load(t.Context(), 0)
	must(t, err)
	plan, err := c.PlanPrune(Retention{Backups: 1}, hour(0))
	must(t, err)
	return a, plan
}

// Each of these is a round trip: the identity, two listings of the backups, their descriptions, five listings
// of the WAL, and those of the settings and the lost commits.
func TestCatalogTakesTenRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := agedArchive(t, hour(0), 3, 4)
		slow := &buckettest.Faulty{Bucket: a.Bucket}
		slow.SetHook(func(buckettest.Op, string) error { time.Sleep(time.Second); return nil })
		a.Bucket = slow
		began := time.Now()
		_, err := a.Load(t.Context(), 0)
		must(t, err)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("%.0f round trips", took.Seconds())
		}
	})
}
