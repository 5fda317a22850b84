package failover

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

var healthy = network{latency: 20 * time.Millisecond}

// faults are the ways in which a route to the bucket breaks.
var faults = []network{
	{refuse: true, latency: 10 * time.Millisecond},
	{hang: true},
	{hang: true, late: 30 * time.Second},
	{refuse: true, writesOnly: true, latency: 10 * time.Millisecond},
	{hang: true, writesOnly: true, late: 10 * time.Second, latency: 10 * time.Millisecond},
	{loseReplies: true, latency: 10 * time.Millisecond},
	{latency: 1500 * time.Millisecond},
	{latency: 4 * time.Second},
}

func seeds(quick, long uint64) uint64 {
	if testenv.Long() {
		return long
	}
	return quick
}

// each runs a scenario in a world whose primary has been running for a while.
func each(t *testing.T, seeds uint64, scenario func(t *testing.T, seed uint64, w *world, primary *host)) {
	for seed := range seeds {
		synctest.Test(t, func(t *testing.T) {
			w := simulate(t, seed, 2+int(seed%2))
			time.Sleep(15*time.Second + w.upTo(2*time.Second))
			scenario(t, seed, w, w.only(t, seed))
			w.do(func() {
				for _, v := range w.violations {
					t.Errorf("seed %d: %s", seed, v)
				}
			})
		})
	}
}

func (w *world) only(t *testing.T, seed uint64) *host {
	t.Helper()
	writers := w.writers()
	if len(writers) != 1 {
		t.Fatalf("seed %d: %d applications run after %s", seed, len(writers), time.Since(w.began))
	}
	return writers[0]
}

func route(n network, hosts ...*host) {
	for _, h := range hosts {
		h.do(func() { h.network = n })
	}
}

func TestRandomFaults(t *testing.T) {
	failovers := 0
	each(t, seeds(12, 500), func(t *testing.T, seed uint64, w *world, _ *host) {
		pick := func(n int) int { return int(w.upTo(time.Duration(n - 1))) }
		for range 20 {
			victim := w.hosts[pick(len(w.hosts))]
			if writers := w.writers(); len(writers) > 0 && pick(2) == 0 {
				victim = writers[0]
			}
			switch pick(8) {
			case 0:
				victim.powerOff()
				time.Sleep(w.upTo(10 * time.Second))
				victim.powerOn()
			case 1:
				until := time.Now().Add(w.upTo(20 * time.Second))
				w.do(func() { victim.frozen = until })
			case 2:
				route(faults[pick(len(faults))], w.hosts...)
			case 3, 4:
				route(faults[pick(len(faults))], victim)
			default:
				route(healthy, w.hosts...)
			}
			time.Sleep(w.upTo(12 * time.Second))
		}
		route(healthy, w.hosts...)
		time.Sleep(70 * time.Second) // late writes arrive for 30 s
		w.only(t, seed)
		failovers += len(w.history()) - 1
	})
	if t.Log(failovers, "starts after the first"); failovers < 25 {
		t.Error("the faults are too mild to test anything")
	}
}

func TestStandbyTakesOverWithinEightSeconds(t *testing.T) {
	var worst time.Duration
	each(t, seeds(12, 100), func(t *testing.T, seed uint64, w *world, primary *host) {
		if seed%4 < 2 {
			primary.powerOff()
		} else {
			route(faults[seed/4%5], primary)
		}
		cut := time.Now()
		time.Sleep(time.Minute) // each heartbeat that arrives late, for up to 30 s, restarts the wait
		starts := w.history()
		if w.only(t, seed) == primary {
			t.Errorf("seed %d: no failover", seed)
		}
		if took := starts[len(starts)-1].at.Sub(cut); seed%4 < 2 {
			worst = max(worst, took)
		}
	})
	if t.Log("slowest failover after a power cut:", worst); worst > 8*time.Second {
		t.Error("too slow")
	}
}

// Only the former primary has the commits that an outage kept from the bucket.
func TestFormerPrimaryResumesAfterAnOutage(t *testing.T) {
	each(t, seeds(20, 400), func(t *testing.T, seed uint64, w *world, primary *host) {
		route([]network{faults[0], faults[1], faults[3], {hang: true, writesOnly: true}, faults[5]}[seed%5], w.hosts...)
		length := w.upTo([]time.Duration{8 * time.Second, 40 * time.Second}[seed/5%2])
		time.Sleep(length)
		route(healthy, w.hosts...)
		time.Sleep(30 * time.Second)
		if w.only(t, seed); slices.ContainsFunc(w.history(), func(s start) bool { return s.host != primary }) {
			t.Errorf("seed %d: another host took over after an outage of %s", seed, length)
		}
	})
}

func TestSlowBucketKeepsThePrimary(t *testing.T) {
	each(t, 2, func(t *testing.T, seed uint64, w *world, _ *host) {
		route(network{latency: 900 * time.Millisecond}, w.hosts...)
		time.Sleep(time.Minute)
		if w.only(t, seed); len(w.history()) != 1 {
			t.Errorf("seed %d: the application was restarted", seed)
		}
	})
}

func TestStandbyWithoutTheBucketStaysOne(t *testing.T) {
	each(t, 5, func(t *testing.T, seed uint64, w *world, primary *host) {
		route(faults[[]int{0, 1, 3}[seed%3]], w.hosts...)
		primary.powerOff()
		time.Sleep(time.Minute)
		if len(w.history()) != 1 {
			t.Errorf("seed %d: a standby promoted", seed)
		}
		route(healthy, w.hosts...)
		time.Sleep(20 * time.Second)
		w.only(t, seed)
	})
}

// The negative control: the simulator must notice a clock that breaks the assumption.
func TestSlowClockIsCaught(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := simulate(t, 1, 2)
		w.do(func() { w.hosts[0].rate = 0.5 })
		route(faults[0], w.hosts[1])
		time.Sleep(5 * time.Second)
		route(healthy, w.hosts[1])
		time.Sleep(10 * time.Second)
		route(faults[1], w.hosts[0])
		time.Sleep(20 * time.Second)
		if w.do(func() {
			if len(w.violations) == 0 {
				t.Error("two applications ran unnoticed")
			}
		}); t.Failed() {
			t.Log(w.history())
		}
	})
}

func TestHandover(t *testing.T) {
	const s = time.Second
	leased := Report{Stamp: "a", Lease: 5 * s, Renewal: true}
	for name, c := range map[string]struct {
		report   Report
		patience time.Duration
		want     Verdict
		at       Instant // the heartbeat "a" was seen at 10 s, and the claim stored at 14 s
	}{
		"silent since before the claim": {leased, 0, Safe, 16050 * time.Millisecond},
		"renewed before the claim":      {Report{Stamp: "b", Lease: 5 * s, Renewal: true}, 0, Safe, 20050 * time.Millisecond},
		"lease of an earlier release":   {Report{Stamp: "a", Lease: 5 * s}, 0, Safe, 20050 * time.Millisecond},
		"stopped":                       {Report{Stamp: "b", Lease: 5 * s, Stopped: true, Fenced: true}, 6 * s, Safe, 14 * s},
		"stopped without --exec":        {Report{Stamp: "b", Stopped: true}, 6 * s, Unproven, 14 * s},
		"no lease":                      {Report{Stamp: "a"}, s, Unproven, 15 * s},
		"stopping":                      {Report{Stamp: "b", Stopping: true}, s, Unproven, 20 * s},
	} {
		h := Handover{Claimed: 14 * s, Patience: c.patience, Timeout: 6 * s, Limit: time.Minute}
		h.Seen.Note(Report{Stamp: "a"}, 10*s)
		now := h.Claimed
		for h.Step(c.report, now) == Waiting {
			now += 10 * time.Millisecond
		}
		if got := h.Step(c.report, now); got != c.want || now != c.at {
			t.Errorf("%s: verdict %d at %s", name, got, now)
		}
	}
}

func TestPrimaryWithoutALeaseIsNeverReplaced(t *testing.T) {
	for _, r := range []Report{{Stamp: "a"}, {Stamp: "a", Stopped: true, Complete: true}} {
		w := Watch{Lease: MinLease}
		for now := time.Second; now < time.Hour; now += time.Second {
			if w.Saw(Sighting{Writer: r}, now); w.Advice(now) != Follow {
				t.Fatalf("%+v: advice %d", r, w.Advice(now))
			}
		}
	}
}
