package sqlite

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// This file has the scenarios of `replicate` and `follow`, which hold no lease and change roles only when a person asks.

func TestRandomFaultsOfReplicateAndFollow(t *testing.T) {
	randomManualFaults(t, seeds(8, 400), setup{manual: true, syncs: true})
}

func TestRandomFaultsWithoutExec(t *testing.T) {
	randomManualFaults(t, seeds(8, 400), setup{manual: true, noExec: true, cron: true})
}

// randomManualFaults goes on until two promotions have succeeded.
func randomManualFaults(t *testing.T, seeds uint64, s setup) {
	const leastFaults, mostFaults, leastPromotions = 15, 200, 2
	first := testenv.FirstSeed(t, 0)
	for seed := first; seed < first+seeds; seed++ {
		bubble(t, seed, func(t *testing.T) {
			w := simulate(t, seed, 2+int(seed%2), s)
			time.Sleep(15 * time.Second)
			w.requireOnePrimary(t)
			for n, promotions := 0, 0; n < leastFaults || promotions < leastPromotions; n++ {
				if n == mostFaults {
					t.Fatalf("%d promotions in %d faults", promotions, n)
				}
				victim := w.hosts[w.pick(len(w.hosts))]
				if w.pick(3) > 0 {
					w.injectFault(victim)
				} else if w.promoteByHand(victim) {
					promotions++
				}
				time.Sleep(w.upTo(12 * time.Second))
			}
			w.heal()
			time.Sleep(2 * time.Minute)
			for _, h := range w.hosts { // `follow` makes a primary whose file was moved away a standby
				if s.noExec && len(w.primaries()) == 0 {
					h.promote(false)
				}
			}
			w.requireOnePrimary(t)
			w.requireSound(t, seed)
		})
	}
}

// promoteByHand reports whether h has become the primary. Without --exec, the manual has a person stop the old one first.
func (w *world) promoteByHand(h *simHost) bool {
	if w.noExec {
		for _, old := range w.primaries() {
			if old != h {
				old.stopFor(10 * time.Second)
			}
		}
		time.Sleep(3 * time.Second)
	}
	return h.promote(w.pick(2) == 0).Error == ""
}

// stopFor stops holdfast cleanly, and has the service manager wait before the next start.
func (h *simHost) stopFor(d time.Duration) {
	h.do(func() { h.stoppedUntil = time.Now().Add(d) })
	h.restart()
}

func (w *world) primaries() []*simHost {
	return slices.DeleteFunc(slices.Clone(w.hosts), func(h *simHost) bool {
		var runs bool
		h.do(func() { runs = h.boot.listening && h.boot.powered.Err() == nil })
		return !runs || h.current().host.CurrentHealth().Role != replica.RolePrimary
	})
}

// requireOnePrimary also requires that every other host is a standby, and gets what a sync has confirmed.
func (w *world) requireOnePrimary(t *testing.T) {
	t.Helper()
	primaries := w.primaries()
	if len(primaries) != 1 {
		t.Fatalf("%d primaries after %s", len(primaries), time.Since(w.began))
	}
	var head *commit
	w.do(func() { head = primaries[0].boot.db.head })
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err := primaries[0].current().host.Sync(ctx)
	check(t, err)
	time.Sleep(5 * time.Second)
	w.do(func() {
		for _, h := range w.others(primaries[0]) {
			if b := h.boot; !b.sealed || !b.db.head.includes(head) || !primaries[0].boot.db.head.includes(b.db.head) {
				w.violate("%s is no standby of %s", h.name, primaries[0].name)
			}
		}
	})
}
