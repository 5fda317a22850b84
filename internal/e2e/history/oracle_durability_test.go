package history

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// fact is something that a committed operation has made true, besides the ledger.
type fact struct {
	query    string // returns true
	database string // the default is the application's
	epoch    uint64 // if set, the fact concerns one primary's own files and ends with its epoch
	since    time.Time
}

// facts holds the latest fact about each subject.
type facts struct {
	mu        sync.Mutex
	bySubject map[string]fact
}

func (f *facts) record(subject string, latest fact) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.bySubject == nil {
		f.bySubject = map[string]fact{}
	}
	latest.since, latest.database = time.Now(), cmp.Or(latest.database, appDatabase)
	f.bySubject[subject] = latest
}

// forget precedes a change of the subject.
func (f *facts) forget(subject string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.bySubject, subject)
}

func (f *facts) before(t time.Time, epoch uint64) []fact {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(f.bySubject)), func(f fact) bool { return !f.since.Before(t) || f.epoch != 0 && f.epoch != epoch })
}

// checkData returns an error unless a server has every write and fact from before t.
func (h *history) checkData(at login, t time.Time, epoch uint64) error {
	if err := h.checkLedger(at, since(t)); err != nil {
		return err
	}
	for _, f := range h.facts.before(t, epoch) {
		at.database = f.database
		if err := h.expect(at, f.query); err != nil {
			return err
		}
	}
	return nil
}

// checkDurability is oracle 1.
func (h *history) checkDurability() {
	h.await(durability, "the primary's data", func() error {
		asked := time.Now()
		before := h.awaitStatus(recovery, "a primary", func(s api.Status) bool { return s.Open })
		err := h.checkData(h.member(before.Primary).login(dbaRole, appDatabase), asked, before.Epoch)
		if after, _ := h.status(); errors.Is(err, errBroken) && after.Epoch == before.Epoch {
			failf(durability, "on the primary %s, %v", before.Primary, err)
		}
		return err
	})
}
