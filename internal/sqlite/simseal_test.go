package sqlite

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestPlannedChangesLoseNothing(t *testing.T) { plannedChanges(t, seeds(4, 100), setup{cron: true}) }
func TestPlannedChangesLoseNothingInADirectory(t *testing.T) {
	plannedChanges(t, seeds(1, 20), setup{directory: true, cron: true})
}

func plannedChanges(t *testing.T, seeds uint64, s setup) {
	eachWith(t, seeds, s, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		for range 4 {
			if s.directory {
				w.changeDatabases(primary)
			}
			standby := w.hosts[(slices.Index(w.hosts, primary)+1)%len(w.hosts)]
			if w.upTo(1) == 0 {
				primary.restart()
			} else if reply := standby.promote(true); !reply.Promotion.Sealed {
				t.Errorf("seed %d: %+v", seed, reply)
			}
			time.Sleep(10*time.Second + w.upTo(time.Second))
			primary = w.only(t, seed)
		}
		if lost := w.lost(primary); lost > 0 || len(w.history()) != 5 {
			t.Errorf("seed %d: %d commits lost in %d starts", seed, lost, len(w.history()))
		}
		w.do(func() {
			if w.outside == 0 || w.refused == 0 {
				t.Errorf("seed %d: cron has made %d commits, and %d were refused", seed, w.outside, w.refused)
			}
		})
	})
}

// The negative control: without the seal, the same oracle must find lost commits.
func TestLossWithoutTheSealIsCaught(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := simulate(t, 1, 2, setup{cron: true, brokenSeals: true})
		time.Sleep(15 * time.Second)
		w.only(t, 1).restart()
		time.Sleep(10 * time.Second)
		if w.lost(w.only(t, 1)) == 0 {
			t.Error("no commit was found missing")
		}
	})
}

func TestDeploysWithAnOpenConsole(t *testing.T) {
	each(t, seeds(12, 300), func(t *testing.T, seed uint64, w *world, primary *simHost) {
		primary.openConsole([]time.Duration{20 * time.Second, 200 * time.Millisecond}[seed/2%2])
		time.Sleep(w.upTo(2 * time.Second))
		primary.restart()
		time.Sleep(30 * time.Second)
		successor := w.only(t, seed)
		beat, err := replica.New(successor.boot).Heartbeat(t.Context(), &replica.Epoch{Number: w.history()[0].epoch})
		check(t, err)
		if lost := w.lost(successor); lost > 0 || !beat.Sealed {
			t.Errorf("seed %d: %d commits are missing, and the last heartbeat is %+v", seed, lost, beat)
		}
	})
}

// A primary that finds its standbys stopped stays writable, so none of them may then be first.
func TestRestartOfEveryHostLosesNothing(t *testing.T) {
	eachWith(t, seeds(12, 300), setup{cron: true}, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		for _, h := range w.hosts {
			if h != primary {
				h.restart()
			}
		}
		time.Sleep(w.upTo(1500 * time.Millisecond))
		primary.restart()
		time.Sleep(30 * time.Second)
		if lost := w.lost(w.only(t, seed)); lost > 0 {
			t.Errorf("seed %d: %d commits lost", seed, lost)
		}
	})
}

func TestHandoversDownloadNothing(t *testing.T) {
	eachWith(t, seeds(4, 100), setup{cron: true, alwaysBases: true}, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		w.do(func() { w.restores = 0 })
		for range 4 {
			primary.restart()
			time.Sleep(10*time.Second + w.upTo(time.Second))
			primary = w.only(t, seed)
		}
		w.do(func() {
			kept := slices.ContainsFunc(w.hosts, func(h *simHost) bool { return len(h.boot.kept) > 0 })
			if w.restores > 0 || kept {
				t.Errorf("seed %d: %d restores; a file was kept: %t", seed, w.restores, kept)
			}
		})
	})
}

// One host loses power after the first step of the plan, in the next run after the second one, and so on until a run has no more.
// Every acknowledged commit must stay in some file, and every host must end with the primary's data.
func TestPowerCutAfterEachStep(t *testing.T) {
	changes := map[string]func(primary *simHost){
		"deploy": (*simHost).restart,
		"failover": func(primary *simHost) {
			route(faults[0], primary)
			cutLink(primary)
			time.AfterFunc(12*time.Second, primary.heal)
		},
	}
	for name, change := range changes {
		for layout, s := range map[string]setup{"file": {cron: true}, "directory": {cron: true, directory: true}} {
			t.Run(name+"/"+layout, func(t *testing.T) {
				if s.directory {
					testenv.SkipUnlessLong(t)
				}
				var steps []plan.Step
				for len(steps) == 0 || steps[len(steps)-1] != plan.Done {
					steps = append(steps, crashAtStep(t, s, len(steps)+1, change))
				}
				t.Log(steps)
				if !slices.Contains(steps, plan.Seal) || !slices.Contains(steps, plan.Unseal) || !slices.Contains(steps, plan.Assess) {
					t.Error("the change has too few steps")
				}
			})
		}
	}
}

// crashAtStep returns the step after which the power was cut, or plan.Done if there were fewer.
func crashAtStep(t *testing.T, s setup, number int, change func(primary *simHost)) (step plan.Step) {
	seed := uint64(number)
	bubble(t, seed, func(t *testing.T) {
		w := simulate(t, seed, 2, s)
		time.Sleep(8 * time.Second)
		w.do(func() { w.stepsToCrash = number })
		change(w.only(t, seed))
		select {
		case point := <-w.crashes:
			step = point.step
			point.host.powerOff()
			close(point.done)
			time.Sleep(w.upTo(8 * time.Second))
			point.host.powerOn()
		case <-time.After(20 * time.Second):
			w.do(func() { w.stepsToCrash = 0 })
		}
		time.Sleep(35 * time.Second)
		w.only(t, seed)
		w.requireSound(t, seed)
	})
	return step
}

// The standby cannot finish its restore, and must still notice that the primary has died.
func TestBusyStandbyWatchesThePrimary(t *testing.T) {
	each(t, 2, func(t *testing.T, seed uint64, w *world, primary *simHost) {
		w.do(func() { w.restoreTime = time.Minute })
		newcomer := w.addHost()
		time.Sleep(5 * time.Second)
		for _, h := range w.hosts {
			if h != newcomer {
				h.powerOff()
			}
		}
		time.Sleep(replica.SteadyHeartbeat + replica.HeartbeatTimeout + 2*replica.HeartbeatInterval) // it looks at every second survey
		var n *node
		w.do(func() { n = newcomer.boot.node })
		if h := n.host.CurrentHealth(); !h.Has(alarm.SQLiteNoPrimary) || h.Ready {
			t.Errorf("seed %d: %+v", seed, h)
		}
	})
}
