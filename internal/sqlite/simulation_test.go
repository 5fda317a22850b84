package sqlite

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

var (
	healthy       = network{latency: 20 * time.Millisecond}
	bucketOnly    = setup{async: true, apart: true} // only the lease in the bucket decides
	withDirectory = setup{directory: true, syncs: true}
)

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

func seeds(usual, soak uint64) uint64 { return testenv.Rounds(usual, soak) }

func bubble(t *testing.T, seed uint64, f func(*testing.T)) {
	t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) { synctest.Test(t, f) })
}

// each runs a scenario in a world whose primary has been running for a while.
func each(t *testing.T, seeds uint64, scenario func(t *testing.T, seed uint64, w *world, primary *simHost)) {
	eachWith(t, seeds, setup{}, scenario)
}

func eachWith(t *testing.T, seeds uint64, s setup, scenario func(t *testing.T, seed uint64, w *world, primary *simHost)) {
	first := testenv.FirstSeed(t, 0)
	for seed := first; seed < first+seeds; seed++ {
		bubble(t, seed, func(t *testing.T) {
			w := simulate(t, seed, 2+int(seed%2), s)
			time.Sleep(15*time.Second + w.upTo(2*time.Second))
			scenario(t, seed, w, w.only(t, seed))
			w.requireSound(t, seed)
		})
	}
}

func (w *world) requireSound(t *testing.T, seed uint64) {
	w.do(func() {
		w.checkCommits()
		for _, v := range w.violations {
			t.Errorf("seed %d: %s", seed, v)
		}
	})
}

func (w *world) only(t *testing.T, seed uint64) *simHost {
	t.Helper()
	writers := w.writers()
	if len(writers) != 1 {
		t.Fatalf("seed %d: %d applications run after %s", seed, len(writers), time.Since(w.began))
	}
	return writers[0]
}

// checkCommits requires that every acknowledged commit is in some file,
// and that every host has the history of the primary. The caller holds w.mu.
func (w *world) checkCommits() {
	if w.scratch != "" {
		w.checkRows()
		return
	}
	kept := map[*commit]bool{}
	keep := func(c *commit) {
		for ; c != nil && !kept[c]; c = c.parent {
			kept[c] = true
		}
	}
	for _, h := range w.hosts {
		keep(h.boot.db.head)
		for _, file := range h.boot.kept {
			keep(file.head)
		}
	}
	for _, file := range w.archived {
		keep(file.head)
	}
	if i := slices.IndexFunc(w.commits, func(c *commit) bool { return !kept[c] && !c.unsynced }); i >= 0 {
		w.violate("commit %d is in no file", i)
	}
	if w.noExec { // requireOnePrimary compares the hosts
		return
	}
	primary := w.starts[len(w.starts)-1].host.boot
	for _, h := range w.hosts {
		if b := h.boot; b.powered.Err() == nil && b.network == healthy && !primary.db.head.includes(b.db.head) {
			w.violate("%s has commits that the primary lacks", h.name)
		}
	}
}

// lost counts the acknowledged commits that the primary lacks.
func (w *world) lost(primary *simHost) (n int) {
	w.do(func() {
		n = len(w.commits) + w.lostRows(primary)
		for c := primary.boot.db.head; c != nil; c = c.parent {
			n--
		}
	})
	return n
}

// promote asks h for a promotion, as `holdfast sqlite promote` does. Only a standby answers.
func (h *simHost) promote(planned bool) standby.Reply {
	return h.request(standby.Request{Planned: planned})
}

func (h *simHost) request(request standby.Request) standby.Reply {
	n := h.current()
	request.Reply = make(chan standby.Reply, 1)
	if n == nil {
		return standby.Reply{Error: "not running"}
	}
	select {
	case n.promotions <- request:
		return <-request.Reply
	case <-time.After(2 * time.Second):
		return standby.Reply{Error: "not a standby"}
	}
}

// damageReplica makes a primary move to a new epoch while its application runs.
func (h *simHost) damageReplica() {
	var writer primary.Writer
	h.do(func() { writer = h.boot.writer })
	if writer != nil {
		writer.RequestRepair(replica.ErrDamaged)
	}
}

func (h *simHost) restart() {
	h.do(func() {
		if h.boot.terminate != nil {
			h.boot.terminate()
		}
	})
}

func route(n network, hosts ...*simHost) {
	for _, h := range hosts {
		h.do(func() { h.network = n })
	}
}

func TestRandomFaults(t *testing.T)             { randomFaults(t, seeds(10, 500), setup{}) }
func TestRandomFaultsAsynchronous(t *testing.T) { randomFaults(t, seeds(6, 500), setup{async: true}) }
func TestRandomFaultsWithCron(t *testing.T)     { randomFaults(t, seeds(10, 500), setup{cron: true}) }
func TestRandomFaultsInADirectory(t *testing.T) { randomFaults(t, seeds(1, 40), withDirectory) }
func TestRandomFaultsWithSyncs(t *testing.T) {
	randomFaults(t, seeds(4, 300), setup{syncs: true})
}

func (w *world) heal() {
	w.do(func() {
		for _, h := range w.hosts {
			h.network, h.peers, h.full = healthy, w.usualPeers(), false
		}
	})
}

// loseDisk destroys a host while failover is ready, and brings it back empty.
func (w *world) loseDisk(victim *simHost) {
	w.heal()
	time.Sleep(35 * time.Second)
	writers := w.writers()
	if w.scratch != "" || w.async || w.cron || len(writers) != 1 || !writers[0].current().host.CurrentHealth().FailoverReady {
		return
	}
	victim.powerOff()
	victim.wipe()
	time.Sleep(3 * time.Second)
	victim.powerOn()
}

// pick returns a number below n.
func (w *world) pick(n int) int { return int(w.upTo(time.Duration(n - 1))) }

// injectFault draws a fault or an operation, or ends the faults.
func (w *world) injectFault(victim *simHost) {
	switch w.pick(22) {
	case 0:
		victim.powerOff()
		time.Sleep(w.upTo(10 * time.Second))
		victim.powerOn()
	case 1:
		until := time.Now().Add(w.upTo(20 * time.Second))
		w.do(func() { victim.frozen = until })
	case 2:
		route(faults[w.pick(len(faults))], w.hosts...)
	case 3, 4:
		route(faults[w.pick(len(faults))], victim)
	case 5:
		victim.restart()
	case 6:
		planned := w.pick(2) == 0
		w.running.Go(func() { victim.promote(planned) })
	case 7:
		victim.damageReplica()
	case 8:
		w.do(func() { victim.full = true })
	case 9:
		fault := faults[w.pick(len(faults))]
		w.do(func() { victim.peers = fault })
	case 10:
		if len(w.hosts) < 4 {
			w.addHost()
		}
	case 11:
		victim.ageEpoch()
	case 12:
		w.running.Go(victim.reload)
	case 13:
		cutLink(victim)
		route(stall, victim)
	case 14:
		route(noUploads, victim)
	case 15:
		for _, h := range w.hosts {
			h.powerOff()
			time.Sleep(w.upTo(time.Duration(w.pick(2)) * time.Second))
		}
		for _, h := range w.hosts {
			time.Sleep(w.upTo(6 * time.Second))
			h.powerOn()
		}
	case 16:
		w.loseDisk(victim)
	default:
		w.heal()
	}
}

// randomFaults goes on until the primary has started three more times. A seed does not decide the
// order of goroutines, so a fixed number of faults may cause no failover at all.
func randomFaults(t *testing.T, seeds uint64, s setup) {
	const leastFaults, mostFaults, leastStarts = 20, 200, 4
	eachWith(t, seeds, s, func(t *testing.T, seed uint64, w *world, _ *simHost) {
		for n := 0; n < leastFaults || len(w.history()) < leastStarts; n++ {
			if n == mostFaults {
				t.Fatalf("%d faults are too mild to test anything: %d starts", n, len(w.history()))
			}
			victim := w.hosts[w.pick(len(w.hosts))]
			if writers := w.writers(); len(writers) > 0 && w.pick(2) == 0 {
				victim = writers[0]
			}
			if s.directory {
				w.changeDatabases(victim)
			}
			w.injectFault(victim)
			time.Sleep(w.upTo(12 * time.Second))
		}
		w.heal()
		time.Sleep(70 * time.Second) // late writes arrive for 30 s
		if len(w.writers()) == 0 {   // the primary may have been a lone host
			time.Sleep(failover.LoneSilence)
		}
		w.only(t, seed)
		w.do(func() {
			if w.protected == 0 && !s.async {
				t.Error("no commit has waited for a standby")
			}
		})
	})
}

func TestAsynchronousStandbyTakesOverWithinEightSeconds(t *testing.T) {
	var worst time.Duration
	eachWith(t, seeds(8, 100), bucketOnly, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		primary.powerOff()
		cut := time.Now()
		time.Sleep(10 * time.Second)
		w.only(t, seed)
		worst = max(worst, w.history()[1].at.Sub(cut))
	})
	t.Log("slowest failover after a power cut:", worst)
	if worst > 8*time.Second {
		t.Error("too slow")
	}
}

// A standby cannot tell a heartbeat that the network delayed from a new one, so each restarts its wait.
// The primary sends them for one more lease. Then come the delay, a lease of silence, and the handover.
func TestStandbyTakesOverAfterTheLastHeartbeat(t *testing.T) {
	var worst, worstSinceCut time.Duration
	eachWith(t, seeds(5, 200), bucketOnly, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		fault, cut := faults[seed%5], time.Now()
		route(fault, primary)
		time.Sleep(fault.late + 20*time.Second)
		// The old primary tries to resume, and those heartbeats arrive late too.
		for len(w.history()) < 2 && time.Since(cut) < 3*fault.late+20*time.Second {
			time.Sleep(time.Second)
		}
		if w.only(t, seed) == primary {
			t.Fatalf("seed %d: no failover", seed)
		}
		takeover := w.history()[1]
		took := takeover.at.Sub(takeover.lastBeat)
		worst, worstSinceCut = max(worst, took), max(worstSinceCut, takeover.at.Sub(cut))
		if took > 8*time.Second {
			t.Errorf("seed %d: the failover took %s, and %s since the last heartbeat arrived", seed, takeover.at.Sub(cut), took)
		}
	})
	t.Log("slowest failover:", worstSinceCut, "since the partition, and", worst, "since the last heartbeat")
}

// Only the former primary has the commits that an outage kept from the bucket.
func TestFormerPrimaryResumesAfterAnOutage(t *testing.T) {
	eachWith(t, seeds(10, 400), bucketOnly, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		route([]network{faults[0], faults[1], faults[3], {hang: true, writesOnly: true}, faults[5]}[seed%5], w.hosts...)
		length := w.upTo([]time.Duration{8 * time.Second, 40 * time.Second}[seed/5%2])
		time.Sleep(length)
		route(healthy, w.hosts...)
		time.Sleep(30 * time.Second)
		w.only(t, seed)
		if slices.ContainsFunc(w.history(), func(s start) bool { return s.host != primary }) {
			t.Errorf("seed %d: another host took over after an outage of %s", seed, length)
		} else if lost := w.lost(primary); lost > 0 {
			t.Errorf("seed %d: %d commits lost", seed, lost)
		}
	})
}

func TestRestartDuringItsHandoverRaisesNoAlarm(t *testing.T) {
	each(t, seeds(12, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		route(network{latency: w.upTo(150 * time.Millisecond)}, w.hosts...)
		primary.restart()
		for range 200 {
			time.Sleep(50 * time.Millisecond)
			var n *node
			w.do(func() { n = primary.boot.node })
			if h := n.host.CurrentHealth(); h.Has(alarm.SQLiteNoRole) {
				t.Fatalf("seed %d: %v", seed, h.Alarms)
			}
		}
	})
}

func TestSingleHostRestartsWithoutWaitingForAStandby(t *testing.T) {
	bubble(t, 1, func(t *testing.T) {
		w := simulate(t, 1, 1, setup{})
		time.Sleep(15 * time.Second)
		w.only(t, 1).restart()
		time.Sleep(takeoverWait)
		if starts := len(w.history()); starts != 2 {
			t.Errorf("the application has started %d times, want 2", starts)
		}
	})
}

// Each clean stop stamps the files, and each start continues from their stamps.
func TestPowerCutDuringARestartOfADirectory(t *testing.T) {
	for seed := range seeds(2, 40) {
		bubble(t, seed, func(t *testing.T) {
			w := simulate(t, seed, 1, withDirectory)
			time.Sleep(5 * time.Second)
			h := w.only(t, seed)
			h.restart()
			time.Sleep(4 * time.Second)
			if starts := w.history(); len(starts) != 2 || starts[1].epoch != 1 {
				t.Error("the first restart did not resume the epoch")
			}
			h.restart()
			time.Sleep(w.upTo(3 * time.Second))
			h.powerOff()
			h.powerOn()
			w.addHost() // it must get every row from the bucket
			time.Sleep(25 * time.Second)
			w.only(t, seed)
			w.requireSound(t, seed)
		})
	}
}

// The primary's file may have lost commits that the bucket has, and a promotion may be under way.
func TestHostsReturnFromAShortPowerCut(t *testing.T) {
	each(t, seeds(8, 400), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		victims := w.hosts
		if seed%4 == 3 {
			victims = []*simHost{primary}
		}
		for _, h := range victims {
			h.powerOff()
		}
		time.Sleep(w.upTo(8 * time.Second))
		for _, h := range victims {
			h.powerOn()
		}
		time.Sleep(25 * time.Second)
		w.only(t, seed)
	})
}

// Epochs that build on earlier ones stay restorable, whenever their copies are interrupted and whatever is pruned.
func TestHandoversKeepTheHistory(t *testing.T) {
	continued := 0
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		var r *replica.Replica
		for range 6 {
			primary.restart()
			time.Sleep(w.upTo(3 * time.Second))
			if writers := w.writers(); len(writers) > 0 && w.upTo(1) == 0 {
				writers[0].powerOff()
				writers[0].powerOn()
			}
			time.Sleep(30 * time.Second)
			primary = w.only(t, seed)
			w.do(func() { r = replica.New(primary.boot) })
			h, err := r.History(t.Context())
			check(t, err)
			_, err = r.Prune(t.Context(), h.Current, time.Now().Add(-w.upTo(time.Minute)))
			check(t, err)
			for _, n := range keptEpochs(t, r, h.Current) {
				if _, err := r.Resolve(t.Context(), n, time.Time{}); err != nil {
					t.Fatalf("seed %d, epoch %d: %v", seed, n.Number, err)
				}
			}
			if first, err := r.Increments(t.Context(), replica.Position{Epoch: h.Current.Number}); err == nil && first[0].Min > 1 {
				continued++
			}
		}
	})
	if continued == 0 {
		t.Error("no epoch had a base")
	}
}

// keptEpochs returns the epochs with data in the history of e that are still in the bucket.
func keptEpochs(t *testing.T, r *replica.Replica, e *replica.Epoch) (kept []*replica.Epoch) {
	for hasData := true; e != nil; {
		if hasData {
			kept = append(kept, e)
		}
		if e.Parent == nil {
			break
		}
		hasData = e.Parent.TXID > 0
		e, _ = r.Epoch(t.Context(), e.Parent.Epoch)
	}
	return kept
}

func TestSlowBucketKeepsThePrimary(t *testing.T) {
	eachWith(t, 2, bucketOnly, func(t *testing.T, seed uint64, w *world, _ *simHost) {
		route(network{latency: 900 * time.Millisecond}, w.hosts...)
		time.Sleep(time.Minute)
		w.only(t, seed)
		if len(w.history()) != 1 {
			t.Errorf("seed %d: the application was restarted", seed)
		}
	})
}

// The default lease cannot be renewed at all here, so the primary lengthens it after one restart.
func TestVerySlowBucketStretchesTheLease(t *testing.T) {
	eachWith(t, seeds(4, 60), bucketOnly, func(t *testing.T, seed uint64, w *world, _ *simHost) {
		route(network{latency: time.Duration(1500+seed%4*500) * time.Millisecond}, w.hosts...)
		time.Sleep(4 * time.Minute)
		starts := len(w.history())
		time.Sleep(2 * time.Minute)
		w.only(t, seed)
		if len(w.history()) != starts {
			t.Errorf("seed %d: the application is still being restarted", seed)
		}
	})
}

func TestShortPausesOfTheBucketKeepThePrimary(t *testing.T) {
	eachWith(t, seeds(4, 60), bucketOnly, func(t *testing.T, seed uint64, w *world, _ *simHost) {
		for range 5 {
			route(network{hang: true}, w.hosts...)
			time.Sleep(2200 * time.Millisecond)
			route(healthy, w.hosts...)
			time.Sleep(5*time.Second + w.upTo(time.Second))
		}
		w.only(t, seed)
		if len(w.history()) != 1 {
			t.Errorf("seed %d: the application was restarted", seed)
		}
	})
}

func TestPrimaryWithAFullDiskHandsOver(t *testing.T) {
	each(t, seeds(4, 100), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		w.do(func() {
			for _, h := range w.hosts {
				h.full = true
			}
		})
		time.Sleep(10 * time.Second) // within which the standbys report it
		fit := w.hosts[(slices.Index(w.hosts, primary)+1)%len(w.hosts)]
		if w.only(t, seed) != primary {
			t.Fatalf("seed %d: a host with a full disk took over", seed)
		}
		w.do(func() { fit.full = false })
		time.Sleep(10 * time.Second)
		if w.only(t, seed) != fit || w.lost(fit) > 0 {
			t.Errorf("seed %d: no handover to the fit host, or %d commits lost", seed, w.lost(fit))
		}
	})
}

func TestAsynchronousStandbyRenewsTheLeaseInAnOutage(t *testing.T) {
	eachWith(t, seeds(6, 300), setup{async: true}, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		route([]network{faults[0], faults[1], faults[3], {hang: true, writesOnly: true}, faults[5], faults[7]}[seed%6], w.hosts...)
		time.Sleep(72 * time.Second)
		route(healthy, w.hosts...)
		time.Sleep(30 * time.Second)
		if w.only(t, seed) != primary || len(w.history()) != 1 {
			t.Errorf("seed %d: the application was restarted", seed)
		}
	})
}

// The new host reaches the bucket, where the primary is silent, and renews no lease.
func TestNewHostDuringAnOutage(t *testing.T) {
	for _, s := range []setup{{}, {async: true}} {
		eachWith(t, seeds(2, 100), s, func(t *testing.T, seed uint64, w *world, primary *simHost) {
			route(faults[1], w.hosts...)
			time.Sleep(w.upTo(10 * time.Second))
			newcomer := w.addHost()
			time.Sleep(time.Minute)
			route(healthy, w.hosts...)
			time.Sleep(30 * time.Second)
			w.requireStarts(t, seed, 1)
			for _, h := range w.others(primary, newcomer) {
				h.powerOff()
			}
			time.Sleep(15 * time.Second)
			primary.powerOff()
			time.Sleep(15 * time.Second)
			if w.only(t, seed) != newcomer {
				t.Errorf("seed %d: the new host did not take over", seed)
			}
		})
	}
}

// A standby that is first to notice the end of a pause must not take the primary for cut off.
func TestLinkRidesOutPausesOfAnyLength(t *testing.T) {
	each(t, seeds(6, 300), func(t *testing.T, seed uint64, w *world, _ *simHost) {
		for range 6 {
			route([]network{faults[0], faults[1], {hang: true, writesOnly: true}}[seed%3], w.hosts...)
			time.Sleep(time.Second + w.upTo(5*time.Second))
			route(healthy, w.hosts...)
			time.Sleep(5*time.Second + w.upTo(time.Second))
		}
		w.only(t, seed)
		if len(w.history()) != 1 {
			t.Errorf("seed %d: the application was restarted", seed)
		}
	})
}

func TestStandbyWithoutTheBucketStaysOne(t *testing.T) {
	each(t, 5, func(t *testing.T, seed uint64, w *world, primary *simHost) {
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
		w := simulate(t, 1, 2, bucketOnly)
		w.do(func() { w.hosts[0].rate = 0.5 })
		route(faults[0], w.hosts[1])
		time.Sleep(5 * time.Second)
		route(healthy, w.hosts[1])
		time.Sleep(10 * time.Second)
		route(faults[1], w.hosts[0])
		time.Sleep(20 * time.Second)
		w.do(func() {
			if len(w.violations) == 0 {
				t.Error("two applications ran unnoticed")
			}
		})
		if t.Failed() {
			t.Log(w.history())
		}
	})
}
