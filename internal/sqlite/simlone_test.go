package sqlite

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// This file has the scenarios of a lone host, which holds no lease.

// mayRunBeside states the one exception to "never two at once": a host that has never run the application
// replaces one whose disk says that it is lone, and which may be alive after all. The caller holds world.mu.
func (b *boot) mayRunBeside(other *boot) bool { return b.isOvertaken() || other.isOvertaken() }

// isOvertaken reports whether the host was replaced in that way, and has not found out. The caller holds world.mu.
func (b *boot) isOvertaken() bool { return b.wasReplaced && b.isLone() }

func (b *boot) isLone() bool {
	state := b.state
	if b.root != "" {
		state, _ = statedir.Read(layout.CatalogOf(cmp.Or(b.savedRoot, b.root)))
	}
	return state.Lone.Epoch > 0
}

// replaceLoneHosts precedes the start of an application. The caller holds world.mu.
func (b *boot) replaceLoneHosts() {
	if !b.isLone() {
		b.wasReplaced = false
	}
	for _, other := range b.others(b.simHost) {
		if !b.hasRun && other.boot.isLone() && !other.hadStandby {
			other.boot.wasReplaced, b.excused = true, true // nothing tells the new host from that one with an empty disk
		}
	}
}

// alone runs a scenario in a world whose only host has been running for a while.
func alone(t *testing.T, seeds uint64, scenario func(t *testing.T, seed uint64, w *world, h *simHost)) {
	aloneWith(t, seeds, setup{}, scenario)
}

func aloneWith(t *testing.T, seeds uint64, s setup, scenario func(t *testing.T, seed uint64, w *world, h *simHost)) {
	first := testenv.FirstSeed(t, 0)
	for seed := first; seed < first+seeds; seed++ {
		bubble(t, seed, func(t *testing.T) {
			w := simulate(t, seed, 1, s)
			time.Sleep(10*time.Second + w.upTo(2*time.Second))
			scenario(t, seed, w, w.only(t, seed))
			w.requireSound(t, seed)
		})
	}
}

func (h *simHost) requireLone(t *testing.T, want bool) {
	t.Helper()
	var isLone bool
	h.do(func() { isLone = h.boot.isLone() })
	if isLone != want {
		t.Fatalf("after %s, the disk of %s says lone=%t", time.Since(h.began), h.name, isLone)
	}
}

// retire ends a standby for good, as the manual says.
func (w *world) retire(h *simHost) {
	h.powerOff()
	time.Sleep(time.Second)
	w.do(func() {
		key := "holdfast/hosts/" + h.boot.state.Node + ".json"
		delete(w.objects, key)
		w.keys = slices.DeleteFunc(w.keys, func(k string) bool { return k == key })
	})
}

// outages are the ways in which a bucket gives no answer.
var outages = []network{stall, faults[0], {latency: 10 * time.Millisecond, deaf: true}}

func TestLoneHostNeverPauses(t *testing.T) {
	alone(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, h *simHost) {
		route(append(outages, faults[5])[seed%4], h)
		if gap := w.longestGap(10 * time.Minute); gap > time.Second {
			t.Errorf("seed %d: no commit for %s", seed, gap)
		}
		route(healthy, h)
		time.Sleep(20 * time.Second)
		w.requireUninterrupted(t, seed, 1)
	})
}

func TestOutageJustAfterAFirstStartPausesNothing(t *testing.T) {
	bubble(t, 1, func(t *testing.T) {
		w := simulate(t, 1, 1, setup{})
		for len(w.writers()) == 0 {
			time.Sleep(time.Millisecond)
		}
		h := w.only(t, 1)
		route(stall, h)
		if gap := w.longestGap(time.Minute); gap > time.Second {
			t.Errorf("no commit for %s", gap)
		}
		route(healthy, h)
		time.Sleep(20 * time.Second)
		w.requireUninterrupted(t, 1, 1)
	})
}

func TestExplicitLeaseHoldsOnALoneHost(t *testing.T) {
	aloneWith(t, 1, setup{fenceAfter: 8 * time.Second}, func(t *testing.T, _ uint64, w *world, h *simHost) {
		h.requireLone(t, false)
		route(stall, h)
		time.Sleep(10 * time.Second)
		if len(w.writers()) > 0 {
			t.Error("the application runs without its lease")
		}
		route(healthy, h)
		time.Sleep(10 * time.Second)
	})
}

func TestLoneHostStartsWithoutTheBucket(t *testing.T) {
	for _, s := range []setup{{}, {manual: true}, {directory: true}} {
		aloneWith(t, seeds(3, 60), s, func(t *testing.T, seed uint64, w *world, h *simHost) {
			route(outages[seed%3], h)
			for starts := 2; starts <= 4; starts++ {
				time.Sleep(40 * time.Second)
				if starts == 3 {
					check(t, simDisk{h.boot}.FlushWALs())
					h.powerOff()
					h.powerOn()
				} else {
					h.restart()
				}
				time.Sleep(45 * time.Second)
				w.only(t, seed)
				w.requireStarts(t, seed, starts)
				if health := h.current().host.CurrentHealth(); !health.Writable || !health.Has(alarm.SQLiteBucket) {
					t.Fatalf("seed %d: %+v", seed, health)
				}
			}
			route(healthy, h)
			time.Sleep(40 * time.Second)
			w.requireUninterrupted(t, seed, 4)
			if health := h.current().host.CurrentHealth(); !health.Healthy() {
				t.Fatalf("seed %d: %+v", seed, health)
			}
			w.addHost() // it must get every commit from the bucket
			time.Sleep(20 * time.Second)
			h.requireLone(t, false)
		})
	}
}

// Its last commits are only in the bucket, so it must wait for that.
func TestLoneHostThatLostAnUploadWaitsForTheBucket(t *testing.T) {
	alone(t, 2, func(t *testing.T, seed uint64, w *world, h *simHost) {
		h.powerOff()
		w.do(func() {
			for b := h.boot; b.wal.Includes(b.stagedAt); b.wal.Frames-- {
				b.db.head.unsynced, b.db.head = true, b.db.head.parent
			}
		})
		route(stall, h)
		h.powerOn()
		time.Sleep(time.Minute)
		w.requireStarts(t, seed, 1)
		route(healthy, h)
		time.Sleep(30 * time.Second)
		w.only(t, seed)
	})
}

// The disk says that the file has its last upload, but it is an older image of itself.
func TestLoneHostFromAnOldImageGivesWay(t *testing.T) {
	alone(t, seeds(2, 40), func(t *testing.T, seed uint64, w *world, h *simHost) {
		var image files
		w.do(func() { image = h.boot.files })
		time.Sleep(10 * time.Second)
		h.restart()
		time.Sleep(10 * time.Second)
		h.powerOff()
		var newest *commit
		w.do(func() {
			newest, w.archived = w.replicated, append(w.archived, h.boot.db)
			h.boot.files, h.boot.wasReplaced, w.excused = image, true, true
		})
		route(stall, h)
		h.powerOn()
		time.Sleep(20 * time.Second)
		w.only(t, seed)
		route(healthy, h)
		time.Sleep(40 * time.Second)
		w.only(t, seed)
		w.do(func() {
			if !h.boot.db.head.includes(newest) || len(h.boot.kept) != 1 {
				t.Errorf("seed %d: it runs without the bucket's commits, or has not kept its own", seed)
			}
		})
	})
}

func TestRebootedLoneHostDoesNotWaitForItself(t *testing.T) {
	alone(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, h *simHost) {
		h.powerOff()
		h.powerOn()
		time.Sleep(25 * time.Second)
		w.only(t, seed)
	})
}

func TestEmptyHostReplacesALoneOne(t *testing.T) {
	alone(t, seeds(8, 200), func(t *testing.T, seed uint64, w *world, h *simHost) {
		least, most := failover.LoneSilence-5*time.Second, failover.LoneSilence+10*time.Second
		switch seed % 4 {
		case 0:
			h.powerOff()
		case 1:
			route(stall, h) // its application goes on
		case 2: // and does so after a restart
			route(stall, h)
			time.AfterFunc(20*time.Second, h.restart)
		default:
			h.restart()
			for h.current().host.CurrentHealth().Role == replica.RolePrimary {
				time.Sleep(10 * time.Millisecond)
			}
			h.powerOff()
			least, most = 0, 20*time.Second // it has left its file writable
		}
		cutLink(h)
		replacement := w.addHost()
		time.Sleep(least)
		if slices.Contains(w.writers(), replacement) {
			t.Fatalf("seed %d: a takeover within %s", seed, least)
		}
		time.Sleep(most - least)
		if !slices.Contains(w.writers(), replacement) {
			t.Fatalf("seed %d: no takeover", seed)
		}
		time.Sleep(30 * time.Second)
		if seed%4 == 0 || seed%4 == 3 {
			h.powerOn()
		} else if len(w.writers()) != 2 {
			t.Errorf("seed %d: the lone host has stopped without a sight of the bucket", seed)
		}
		w.heal()
		time.Sleep(10 * time.Second)
		if w.only(t, seed) != replacement {
			t.Errorf("seed %d: the old host leads", seed)
		}
		time.Sleep(20 * time.Second)
		h.requireLone(t, false)
		replacement.requireLone(t, false)
	})
}

// A host that has no role yet reports no epoch, as after a crash loop of its application.
func TestEmptyHostDoesNotReplaceAPrimaryWhoseStandbysAreBetweenRoles(t *testing.T) {
	each(t, seeds(2, 40), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		for _, other := range w.others(primary) {
			report := other.current().host.Identity()
			report.Role = []string{replica.RoleStarting, replica.RoleStopped}[seed%2]
			other.powerOff()
			time.Sleep(5 * time.Second)
			if err := primary.current().host.Replica.WriteReport(t.Context(), report); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(10 * time.Second)
		primary.powerOff()
		empty := w.addHost()
		time.Sleep(3 * time.Minute)
		w.requireStarts(t, seed, 1)
		if reason := empty.current().host.CurrentHealth().FailoverReason; !strings.Contains(reason, "may lose the commits of "+primary.name) {
			t.Errorf("seed %d: the empty host says %q", seed, reason)
		}
		primary.powerOn()
		time.Sleep(20 * time.Second)
		if w.only(t, seed) != primary {
			t.Errorf("seed %d: the old primary does not lead", seed)
		}
	})
}

func TestLoneHostThatAnswersOnItsLinkStays(t *testing.T) {
	for _, s := range []setup{{}, {async: true}} {
		aloneWith(t, seeds(2, 40), s, func(t *testing.T, seed uint64, w *world, h *simHost) {
			route(stall, h)
			w.addHost()
			time.Sleep(5 * time.Minute)
			route(healthy, h)
			time.Sleep(20 * time.Second)
			w.requireUninterrupted(t, seed, 1)
			h.requireLone(t, false)
		})
	}
}

// Whenever the primary is cut off, a standby that is ready must find a lease, and must not wait as for a lone host.
func TestFirstStandbyEndsTheSolitude(t *testing.T) {
	aloneWith(t, seeds(12, 400), bucketOnly, func(t *testing.T, seed uint64, w *world, h *simHost) {
		standby := w.addHost()
		time.Sleep(w.upTo(12 * time.Second))
		own := standby.current()
		limit := failover.LoneSilence + 20*time.Second
		isFollowing := own != nil && own.host.Upstream.View().Owner.Host != "" && own.host.CurrentHealth().WaitingFor == ""
		if isFollowing || h.current().host.CurrentHealth().FailoverReady {
			h.requireLone(t, false)
			limit = 14 * time.Second
		}
		route(stall, h)
		time.Sleep(limit)
		if !slices.Contains(w.writers(), standby) {
			t.Errorf("seed %d: no takeover within %s", seed, limit)
		}
		route(healthy, h)
		time.Sleep(20 * time.Second)
	})
}

func TestPrimaryIsLoneOnlyOnceItsStandbysAreRetired(t *testing.T) {
	each(t, seeds(2, 40), func(t *testing.T, seed uint64, w *world, h *simHost) {
		before, _ := h.heartbeat(t)
		for _, other := range w.others(h) {
			other.powerOff()
		}
		time.Sleep(10 * time.Minute)
		h.requireLone(t, false)
		for _, other := range w.others(h) {
			w.retire(other)
		}
		time.Sleep(20 * time.Second)
		h.requireLone(t, true)
		route(stall, h)
		time.Sleep(5 * time.Minute)
		route(healthy, h)
		time.Sleep(10 * time.Second)
		w.requireUninterrupted(t, seed, 1)
		if e, _ := h.heartbeat(t); e.Number != before.Number {
			t.Errorf("seed %d: it has moved to epoch %d", seed, e.Number)
		}
	})
}
