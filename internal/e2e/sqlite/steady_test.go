package sqlite

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func (s *site) awaitSteady() {
	s.Helper()
	s.await("a steady heartbeat", func() bool { return s.heartbeat().Steady })
}

func TestSteadyPair(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, event := range map[string]func(f *fleet, a, b *host){
		"power cut": func(f *fleet, a, _ *host) {
			f.powerCut(a)
			f.losesNothing(a)
		},
		"handover": func(f *fleet, a, b *host) {
			f.handOver(b)
			f.losesNothing(a)
		},
		"stop": func(f *fleet, a, _ *host) {
			a.stop()
			f.losesNothing(a)
		},
		"lost standby": func(f *fleet, a, b *host) {
			f.powerCut(b)
			a.logged("going on without the standby")
			f.commit()
			a.run(3, "Failover: not ready", "status", f.url)
		},
		"stopped standby": func(f *fleet, a, b *host) {
			earlier := len(a.output())
			b.stop()
			a.logged("going on without the standby")
			f.commit()
			if strings.Contains(a.output()[earlier:], "paused the application") {
				f.Error("the application was paused")
			}
		},
		"both stop": func(f *fleet, a, b *host) {
			earlier := len(a.output())
			b.stop()
			a.stop()
			if strings.Contains(a.output()[earlier:], "could not be renewed") {
				f.Error("the lease has ended")
			}
		},
		"both die": func(f *fleet, a, b *host) {
			f.powerCut(b)
			f.powerCut(a)
			f.host().run(3, "no_primary", "status", f.url)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db", "queue.db")
			hosts := f.start(2)
			f.awaitSteady()
			f.ready()
			f.replicated()
			event(f, hosts[0], hosts[1])
		})
	}
}

// The limits are those in the manual. A status that begins after them must not say ready.
func TestSteadyStandbyLosesTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for load, limit := range map[string]time.Duration{"busy": 10 * time.Second, "idle": 40 * time.Second} {
		t.Run(load, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db")
			if load == "idle" {
				f.command = func(*host) string { return "exec sleep 1000" }
			}
			standby := f.start(2)[1]
			f.awaitSteady()
			standby.silenceBucket()
			defer standby.reconnect()
			time.Sleep(limit)
			f.host().run(3, "Failover: not ready", "status", f.url)
		})
	}
}

// TestCostOfTwoHosts counts the requests for the table in the manual.
func TestCostOfTwoHosts(t *testing.T) {
	testenv.SkipUnlessBench(t)
	for _, command := range []string{"run", "replicate"} {
		for layout, path := range map[string]func(string) string{"file": filepath.Clean, "directory": filepath.Dir} {
			for load, limit := range map[string]float64{"idle": 5, "busy": map[string]float64{"file": 22, "directory": 42}[layout]} {
				t.Run(command+"/"+layout+"/"+load, func(t *testing.T) {
					const period = 2 * time.Minute
					f := onS3(t, s3test.Start).fleet("app.db")
					a, b := f.add().insert("a"), f.add()
					app := "--exec=sleep 1000"
					if load == "busy" {
						app = "--exec=" + f.application(a)
					}
					a.start(command, path(a.db), f.url, app).healthy()
					if command == "run" {
						b.start("run", path(b.db), f.url, app)
					} else {
						b.start("follow", f.url, path(b.db), app)
					}
					f.awaitSteady()
					time.Sleep(100 * time.Second) // for the first checkpoint, its compaction and the first pruning
					var primary, standby meter
					a.filter(primary.count)
					b.filter(standby.count)
					time.Sleep(period)
					t.Logf("the primary costs $%.2f a month, and the standby $%.2f", primary.dollarsPerMonth(period), standby.dollarsPerMonth(period))
					t.Logf("primary: %s\nstandby: %s", &primary, &standby)
					if primary.dollarsPerMonth(period)+standby.dollarsPerMonth(period) > limit {
						t.Errorf("that is over $%.0f", limit)
					}
				})
			}
		}
	}
}
