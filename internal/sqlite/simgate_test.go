package sqlite

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// This file has the scenarios of the commit gate. The oracle is in simWriter.Spawn.

// noUploads is a store that refuses only Litestream's requests.
var noUploads = network{latency: healthy.latency, noUploads: true}

// synchronous returns the standby that the bucket calls current, or nil.
func (w *world) synchronous(primary *simHost) (standby *simHost) {
	w.do(func() {
		s := primary.boot.recordedStandby()
		if i := slices.IndexFunc(w.hosts, func(h *simHost) bool { return h.name == s.Host }); s.Current {
			standby = w.hosts[i]
		}
	})
	return standby
}

func (w *world) others(not ...*simHost) []*simHost {
	return slices.DeleteFunc(slices.Clone(w.hosts), func(h *simHost) bool { return slices.Contains(not, h) })
}

// longestGap runs for d, and returns the longest time without a commit beyond the application's own pace.
func (w *world) longestGap(d time.Duration) (longest time.Duration) {
	count, last := -1, time.Now()
	for end := last.Add(d); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		w.do(func() {
			if n := len(w.commits) + len(w.rows); n != count {
				count, last = n, time.Now()
			}
		})
		longest = max(longest, time.Since(last)-commitEvery)
	}
	return longest
}

func (w *world) requireStarts(t *testing.T, seed uint64, want int) {
	t.Helper()
	if got := len(w.history()); got != want {
		t.Errorf("seed %d: the application has started %d times, want %d", seed, got, want)
	}
}

// giveUp has a person accept the loss of whatever h lacks. The old primary's commits are then owed no more.
func (h *simHost) giveUp() standby.Reply {
	h.do(func() { h.excused = true })
	return h.request(standby.Request{AllowDataLoss: true})
}

// wipe replaces the disk of a host without power.
func (h *simHost) wipe() {
	h.do(func() {
		for c := h.boot.db.head; c != nil && h.boot.state.Role == replica.RolePrimary && !h.replicated.includes(c); c = c.parent {
			c.unsynced = true
		}
		h.archived = append(h.archived, h.boot.kept...) // a person has read them by now
		h.disks++
		h.boot.files = files{state: statedir.State{Node: fmt.Sprint(h.name, "_", h.disks)}}
	})
}

func TestStandbyTakesOverInTimeAndLosesNothing(t *testing.T) {
	var worst time.Duration
	for _, s := range []setup{{}, withDirectory} {
		eachWith(t, seeds(map[bool]uint64{false: 8, true: 2}[s.directory], 100), s, func(t *testing.T, seed uint64, w *world, primary *simHost) {
			route(network{latency: 30 * time.Millisecond}, w.hosts...)
			time.Sleep(w.upTo(time.Second))
			heir := w.synchronous(primary)
			primary.powerOff()
			cut := time.Now()
			time.Sleep(5 * time.Second)
			if w.only(t, seed) != heir {
				t.Fatalf("seed %d: the current standby did not take over", seed)
			}
			if !s.directory {
				worst = max(worst, w.history()[1].at.Sub(cut))
			}
		})
	}
	t.Log("slowest failover after a power cut:", worst)
	if worst > 1500*time.Millisecond {
		t.Error("too slow")
	}
}

func TestPrimaryAndStandbyNeedNoBucket(t *testing.T) {
	each(t, seeds(8, 300), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		victims := w.hosts
		if seed/4%2 == 0 {
			victims = []*simHost{primary}
		}
		route([]network{faults[0], faults[1], faults[3], faults[5], faults[7], noUploads}[seed%6], victims...)
		time.Sleep(w.upTo(20 * time.Second))
		cutLink(primary) // the link's lease must also cover the time since the last ping, and the retransmission
		time.Sleep(w.upTo(failover.LinkLease(5*time.Second) - 2*failover.PingPeriod))
		routePeers(healthy, primary)
		if gap := w.longestGap(90 * time.Second); gap > time.Second && seed%6 != 5 {
			t.Errorf("seed %d: no commit for %s", seed, gap)
		}
		route(healthy, w.hosts...)
		time.Sleep(30 * time.Second)
		w.requireStarts(t, seed, 1)
	})
}

// Its own packets still arrive, so a record that gives the standby up would be stored, and leave nobody to lead.
func TestPrimaryThatReceivesNothingIsReplaced(t *testing.T) {
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		current, deaf := w.synchronous(primary), network{latency: healthy.latency, loseReplies: true, deaf: true}
		route(deaf, primary)
		routePeers(deaf, primary)
		time.Sleep(w.upTo(time.Second)) // TCP sends nothing new once its segments go unacknowledged
		cutLink(primary)
		time.Sleep(10 * time.Second)
		if w.only(t, seed) != current {
			t.Errorf("seed %d: the standby has not taken over", seed)
		}
		w.heal()
		time.Sleep(30 * time.Second)
	})
}

func TestHostsMeetAgainBesideABucketThatRefusesWrites(t *testing.T) {
	each(t, seeds(2, 50), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		route(faults[3], w.hosts...)
		time.Sleep(w.upTo(10 * time.Second))
		cutLink(primary)
		time.Sleep(15 * time.Second)
		routePeers(healthy, primary)
		if gap := w.longestGap(20 * time.Second); gap > 5*time.Second {
			t.Errorf("seed %d: no commit for %s", seed, gap)
		}
		w.heal()
		time.Sleep(40 * time.Second)
		w.requireStarts(t, seed, 1)
	})
}

func TestStandbyRestartsInABucketOutage(t *testing.T) {
	for _, s := range []setup{{}, withDirectory} {
		eachWith(t, seeds(4, 100), s, func(t *testing.T, seed uint64, w *world, primary *simHost) {
			current := w.synchronous(primary)
			route([]network{stall, faults[0]}[seed%2], w.hosts...)
			for range 2 {
				time.Sleep(w.upTo(10 * time.Second))
				if seed/2%2 == 0 {
					current.restart()
				} else {
					current.powerOff()
					current.powerOn()
				}
				if gap := w.longestGap(15 * time.Second); gap > 4*time.Second {
					t.Errorf("seed %d: no commit for %s", seed, gap)
				}
			}
			w.requireStarts(t, seed, 1)
			primary.powerOff()
			route(healthy, w.hosts...)
			time.Sleep(40 * time.Second)
			w.only(t, seed)
		})
	}
}

// The standby's log has what the bucket has refused for a minute.
func TestFailoverAfterRefusedUploadsLosesNothing(t *testing.T) {
	for _, s := range []setup{{cron: true}, withDirectory} {
		eachWith(t, seeds(2, 50), s, func(t *testing.T, seed uint64, w *world, primary *simHost) {
			route([]network{noUploads, stall}[seed%2], primary)
			time.Sleep(time.Minute)
			w.requireStarts(t, seed, 1)
			primary.powerOff()
			time.Sleep(5 * time.Second)
			w.only(t, seed)
		})
	}
}

func TestPrimaryGoesOnWithoutItsStandby(t *testing.T) {
	each(t, seeds(8, 200), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		lost := w.synchronous(primary)
		switch seed / 2 % 4 {
		case 0:
			lost.powerOff()
		case 1:
			cutLink(lost)
		case 2:
			routePeers(network{loseReplies: true}, primary)
		default:
			w.do(func() { lost.frozen = time.Now().Add(time.Minute) })
		}
		if gap := w.longestGap(20 * time.Second); gap > time.Second {
			t.Errorf("seed %d: no commit for %s", seed, gap)
		}
		w.requireStarts(t, seed, 1)
		if spares := w.others(primary, lost); len(spares) > 0 && seed/2%4 != 2 && w.synchronous(primary) != spares[0] {
			t.Errorf("seed %d: the spare has not replaced the standby", seed)
		}
	})
}

func TestStandbyThatIsBehindNeedsAPerson(t *testing.T) {
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		cutLink(primary)
		time.Sleep(5 * time.Second)
		primary.powerOff()
		time.Sleep(2 * time.Minute)
		w.requireStarts(t, seed, 1)
		other := w.others(primary)[0]
		if reason := other.current().host.CurrentHealth().FailoverReason; !strings.Contains(reason, "may lose the commits of "+primary.name) {
			t.Errorf("seed %d: the standby says %q", seed, reason)
		}
		if reply := other.promote(false); !reply.Refused || !strings.Contains(reply.Error, "--allow-data-loss") {
			t.Errorf("seed %d: promote says %+v", seed, reply)
		}
		want := primary
		if seed/2%2 == 0 {
			primary.powerOn()
		} else if reply := other.giveUp(); reply.Error != "" || reply.Promotion.Lossless {
			t.Errorf("seed %d: %+v", seed, reply)
		} else {
			want = other
		}
		time.Sleep(20 * time.Second)
		if w.only(t, seed) != want {
			t.Errorf("seed %d: %s does not lead", seed, want.name)
		}
	})
}

func TestBusyPrimaryStays(t *testing.T) {
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		if seed/2%2 == 1 {
			route(stall, primary)
		}
		for range 4 {
			until := time.Now().Add(w.upTo(4500 * time.Millisecond))
			w.do(func() { primary.frozen = until })
			time.Sleep(12 * time.Second)
		}
		w.requireStarts(t, seed, 1)
		w.do(func() { primary.frozen = time.Now().Add(time.Minute) })
		time.Sleep(8 * time.Second)
		if w.only(t, seed) == primary {
			t.Errorf("seed %d: a host that stays frozen was not replaced", seed)
		}
		time.Sleep(70 * time.Second)
	})
}

func TestLoneHostComesBackWithAnEmptyDisk(t *testing.T) {
	alone(t, seeds(2, 40), func(t *testing.T, seed uint64, w *world, h *simHost) {
		for range 2 {
			h.powerOff()
			h.wipe()
			h.powerOn()
			time.Sleep(20 * time.Second)
			h.restart() // during its wait for the lease
			time.Sleep(failover.LoneSilence + 20*time.Second)
			w.only(t, seed)
		}
	})
}

// The standby is sure to have the last commits but cannot lead, so it stores them for the rebooted primary.
func TestRebootedPrimaryGetsTheStandbysTail(t *testing.T) {
	eachWith(t, seeds(8, 200), setup{follows: true}, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		for _, h := range w.hosts {
			h.powerOff()
		}
		primary.powerOn()
		time.Sleep(time.Minute)
		w.requireStarts(t, seed, 1)
		for _, h := range w.others(primary) {
			h.powerOn()
		}
		time.Sleep(40 * time.Second)
		if w.only(t, seed) != primary {
			t.Errorf("seed %d: another host leads", seed)
		}
	})
}

func TestRebootedPrimaryGoesOnWithConsent(t *testing.T) {
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		for _, h := range w.hosts {
			h.powerOff()
		}
		primary.powerOn()
		time.Sleep(20 * time.Second)
		if reply := primary.promote(false); !reply.Refused {
			t.Errorf("seed %d: %+v", seed, reply)
		}
		if reply := primary.giveUp(); reply.Error != "" || w.only(t, seed) != primary {
			t.Errorf("seed %d: %+v", seed, reply)
		}
	})
}

// misread returns once the bucket has an upload that lacks its last commit.
func (w *world) misread(primary *simHost) {
	w.do(func() { primary.misreads = 1 })
	for stored := false; !stored; time.Sleep(time.Millisecond) {
		w.do(func() {
			b := primary.boot
			stored = primary.misreads == 0 && w.objects[b.node.host.Replica.Increment(b.pending.at).Key] != nil
		})
	}
}

func TestStandbyThatDisagreesWithTheBucketRestoresASnapshot(t *testing.T) {
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		current, epoch := w.synchronous(primary), primary.current().host.CurrentHealth().Epoch
		w.misread(primary)
		// The next upload rewrites the page, so a standby that applies both at once has no wrong file.
		route(noUploads, primary)
		receiver := current.current().host.Receiver
		disputes := func() bool {
			return receiver.State().Dispute != nil || fileops.MayExist(receiver.Dir+"."+shipping.DisputedLabel)
		}
		w.running.Go(func() {
			for end := time.Now().Add(5 * simInterval); !disputes() && time.Now().Before(end); {
				time.Sleep(10 * time.Millisecond)
			}
			route(healthy, primary)
		})
		if gap := w.longestGap(20 * time.Second); gap > time.Second {
			t.Errorf("seed %d: no commit for %s", seed, gap)
		}
		if h := primary.current().host.CurrentHealth(); h.Epoch != epoch+1 || !h.FailoverReady {
			t.Fatalf("seed %d: the primary of epoch %d now has %+v", seed, epoch, h)
		}
		if !disputes() {
			t.Errorf("seed %d: the standby has not kept its log", seed)
		}
		primary.powerOff()
		time.Sleep(10 * time.Second)
		w.only(t, seed)
		w.requireStarts(t, seed, 2)
	})
}

// A promotion that finds the difference claims one epoch, and then waits for a person.
func TestUnusableLogNeedsAPerson(t *testing.T) {
	each(t, seeds(6, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		current := w.synchronous(primary)
		w.misread(primary)
		primary.powerOff()
		time.Sleep(5 * time.Minute)
		w.requireStarts(t, seed, 1)
		var claims int
		w.do(func() {
			claims = len(slices.DeleteFunc(slices.Clone(w.keys), func(key string) bool { return !strings.HasPrefix(key, "holdfast/epochs/") }))
		})
		if claims > len(w.hosts) { // the first epoch, and one for each standby
			t.Errorf("seed %d: %d epochs were claimed", seed, claims)
		}
		if reply := current.promote(false); !reply.Refused || !strings.Contains(reply.Error, "differ in page 1") || !strings.Contains(reply.Error, "--allow-data-loss") {
			t.Errorf("seed %d: promote says %+v", seed, reply)
		}
		if seed/2%2 == 0 { // the old primary goes on from its file, with consent if that has lost commits
			primary.powerOn()
			time.Sleep(20 * time.Second)
			if len(w.writers()) == 0 && primary.giveUp().Error != "" || w.only(t, seed) != primary {
				t.Errorf("seed %d: the old primary does not lead", seed)
			}
			return
		}
		reply := current.giveUp()
		if p := reply.Promotion; reply.Error != "" || p.Lossless || p.Synchronous || !fileops.MayExist(p.KeptLog) || w.only(t, seed) != current {
			t.Errorf("seed %d: %+v", seed, reply)
		}
	})
}

// hazards are the sequences that break a simpler rule. Each names the bug that it must expose.
var hazards = map[mutation.Mutation]func(w *world, primary, current *simHost){
	// A primary that still called itself lone would start beside the standby that has replaced it.
	mutation.LoneHostAcceptsAStandby: func(w *world, primary, _ *simHost) {
		for _, h := range w.others(primary) {
			w.retire(h)
		}
		time.Sleep(20*time.Second + w.upTo(4*time.Second))
		var before int
		w.do(func() { before = w.protected })
		w.addHost()
		for isProtected := false; !isProtected; time.Sleep(50 * time.Millisecond) {
			w.do(func() { isProtected = w.protected > before })
		}
		_ = simDisk{primary.boot}.FlushWALs()
		primary.powerOff()
		route(stall, primary)
		cutLink(primary)
		primary.powerOn()
		time.Sleep(2 * time.Minute)
	},
	// One standby claims while the primary goes on through another.
	mutation.AnyStandbyTakesOver: func(w *world, primary, current *simHost) {
		cutLink(current)
		time.Sleep(5 * time.Second)
		route(stall, primary)
		time.Sleep(30 * time.Second)
	},
	// A late write of "current" lands after "not current".
	mutation.StandbyRecordsShareAKey: func(w *world, primary, current *simHost) {
		for _, spare := range w.others(primary, current) {
			spare.powerOff()
		}
		route(network{latency: healthy.latency, lateCurrent: 25 * time.Second}, primary)
		cutLink(current)
		time.Sleep(2 * time.Second)
		routePeers(healthy, current)
		time.Sleep(5 * time.Second)
		cutLink(primary)
		route(network{latency: healthy.latency, noUploads: true, noDeletes: true}, primary)
		time.Sleep(40 * time.Second)
		primary.powerOff()
		time.Sleep(20 * time.Second)
		primary.powerOn()
	},
	// A standby claims, and then confirms again, with or without a restart.
	mutation.StandbyConfirmsAfterItsClaim: func(w *world, primary, current *simHost) {
		route(stall, primary)
		cutLink(primary)
		time.Sleep(850*time.Millisecond + w.upTo(300*time.Millisecond))
		if w.upTo(1) == 0 {
			current.powerOff()
			current.powerOn()
		}
		routePeers(healthy, primary)
		time.Sleep(30 * time.Second)
	},
	// A standby that cannot lead stores its log for another host, and then restarts beside the old primary.
	mutation.RetiredLogIsResumed: func(w *world, primary, current *simHost) {
		w.do(func() { current.full = true })
		time.Sleep(2 * time.Second)
		route(stall, primary)
		cutLink(primary)
		time.Sleep(20 * time.Second)
		route(stall, current)
		current.powerOff()
		w.do(func() { current.full = false })
		routePeers(healthy, primary)
		current.powerOn()
		time.Sleep(10 * time.Second)
	},
	// Every host loses power, and the primary returns first, without what it had not flushed.
	mutation.RebootedPrimaryLeads: func(w *world, primary, _ *simHost) {
		for _, h := range w.hosts {
			h.powerOff()
		}
		primary.powerOn()
		time.Sleep(30 * time.Second)
		for _, h := range w.others(primary) {
			h.powerOn()
		}
	},
	// The hosts lose power a moment apart, so the primary has given its standby up.
	mutation.StandbyIsGivenUpUnflushed: func(w *world, primary, _ *simHost) {
		route(noUploads, primary)
		time.Sleep(3 * time.Second)
		for _, h := range w.others(primary) {
			h.powerOff()
		}
		time.Sleep(800 * time.Millisecond)
		primary.powerOff()
		route(healthy, primary)
		for _, h := range w.hosts {
			h.powerOn()
		}
	},
	// A primary gives its standby up and loses the bucket, and a person promotes another host.
	mutation.PromoteIgnoresTheLease: func(w *world, primary, current *simHost) {
		cutLink(primary)
		time.Sleep(5 * time.Second)
		route(stall, primary)
		current.giveUp()
	},
	// Litestream misreads the WAL, and the primary fails just after that upload.
	mutation.UnverifiedLogIsApplied: func(w *world, primary, _ *simHost) {
		w.misread(primary)
		w.do(func() { primary.boot.unsynced = 0 })
		primary.powerOff()
		time.Sleep(20 * time.Second)
		primary.powerOn()
	},
	// The standby claims while the primary records that it goes on alone.
	mutation.StandbyIsGivenUpUnlisted: func(w *world, primary, _ *simHost) {
		w.do(func() { w.unleased = true }) // only the gate stands in the way, as under `replicate`
		route(stall, primary)
		cutLink(primary)
		time.Sleep(3 * time.Second)
		route(network{latency: healthy.latency, onlyRecords: true}, primary)
		time.Sleep(20 * time.Second)
	},
}

// provoke runs a hazard, and returns the violations.
func provoke(t *testing.T, seed uint64, hazard func(w *world, primary, current *simHost)) (violations []string) {
	synctest.Test(t, func(t *testing.T) {
		w := simulate(t, seed, 3, setup{})
		time.Sleep(15*time.Second + w.upTo(2*time.Second))
		primary := w.only(t, seed)
		hazard(w, primary, w.synchronous(primary))
		time.Sleep(10 * time.Second)
		w.heal()
		time.Sleep(40 * time.Second)
		writers := len(w.writers())
		w.do(func() {
			if writers != 1 {
				w.violate("%d applications run", writers)
			}
			violations = w.violations
		})
	})
	return violations
}

// The standby returns while the record that gives it up is on its way. A commit that it confirmed then would
// follow the primary's flush, and the rebooted primary would lead without it.
func TestPowerCutAfterASlowRecordLosesNothing(t *testing.T) {
	first := testenv.FirstSeed(t, 0)
	for seed := first; seed < first+seeds(40, 300); seed++ {
		violations := provoke(t, seed, func(w *world, primary, _ *simHost) {
			route(stall, w.others(primary)...)
			route(network{latency: 4 * time.Second, noUploads: true}, primary)
			cutLink(primary)
			time.Sleep(4600 * time.Millisecond)
			routePeers(healthy, primary)
			time.Sleep(3500 * time.Millisecond)
			primary.powerOff()
			route(healthy, primary)
			time.Sleep(time.Second)
			primary.powerOn()
			time.Sleep(20 * time.Second)
		})
		if violations != nil {
			t.Errorf("seed %d: %q", seed, violations)
		}
	}
}

func TestHazardsLoseNothing(t *testing.T) {
	for name, hazard := range hazards {
		t.Run(string(name), func(t *testing.T) {
			first := testenv.FirstSeed(t, 0)
			for seed := first; seed < first+seeds(3, 100); seed++ {
				if violations := provoke(t, seed, hazard); violations != nil {
					t.Errorf("seed %d: %q", seed, violations)
				}
			}
		})
	}
}

// The negative control: with the gate off, the same oracle must find lost commits.
func TestLossWithoutTheGateIsCaught(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := simulate(t, 1, 2, setup{async: true, apart: true, checksAsync: true})
		time.Sleep(15 * time.Second)
		route(stall, w.only(t, 1))
		time.Sleep(20 * time.Second)
		w.do(func() {
			if !slices.ContainsFunc(w.violations, func(v string) bool { return strings.Contains(v, "without the acknowledged commit") }) {
				t.Errorf("no commit was found missing: %q", w.violations)
			}
		})
	})
}
