package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// betweenLosses is the time between the power cuts of two standbys.
const betweenLosses = time.Second

// loseStandbys takes one or both standbys down for hold_s. It measures whether writes
// continue, and how long the standbys take to rejoin.
func loseStandbys() drill {
	return drill{
		name: "lose-standbys", about: "cut the power of one or both standbys and keep them down temporarily",
		keys: []string{"standbys", "hold", "targets"},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			var gs []experiment.Params
			for _, target := range spec.Targets {
				for _, n := range spec.Standbys {
					switch {
					case n > on.Standbys:
					case target != targetPostgres:
						gs = append(gs, experiment.Params{"standbys": n, "hold_s": spec.Hold})
					case on.Heals > 0:
						gs = append(gs, experiment.Params{"standbys": n, "hold_s": spec.Hold, "target": target})
					}
				}
			}
			return gs
		},
		faultSeconds: func(p experiment.Params) float64 { return p["hold_s"].(float64) + 2 },
		fault: func(p experiment.Params) setup.Fault {
			if p["target"] == targetPostgres {
				return setup.StandbyPostgres
			}
			return setup.StandbyPower
		},
		power: true, silent: true,
		inject: func(ctx context.Context, t *trial) (recoveryStep, error) {
			if t.env.Params["target"] == targetPostgres {
				return t.killStandbys(ctx, int(t.param("standbys")), t.seconds("hold_s"))
			}
			return t.powerOffStandbys(ctx, int(t.param("standbys")), t.seconds("hold_s"))
		},
		rejoin: rereadFailedHost,
	}
}

// standbyPowerOff cuts the power of one standby and restores it at once.
func standbyPowerOff() drill {
	return drill{
		name: "standby-power-off", about: "cut a standby's power and restore it immediately",
		groups: func(_ config.Experiment, on setup.Kind) []experiment.Params {
			if on.Standbys == 0 {
				return nil
			}
			return []experiment.Params{{}}
		},
		faultSeconds: func(experiment.Params) float64 { return 2 },
		fault:        func(experiment.Params) setup.Fault { return setup.StandbyPower }, power: true, silent: true,
		inject: func(ctx context.Context, t *trial) (recoveryStep, error) { return t.powerOffStandbys(ctx, 1, 0) },
		rejoin: rereadFailedHost,
	}
}

// powerOffStandbys cuts the power of the first n standbys in turn, and keeps them off for hold.
// Times count from the last cut. Its recovery step rejoins them.
func (t *trial) powerOffStandbys(ctx context.Context, n int, hold time.Duration) (recoveryStep, error) {
	o, err := experiment.As[setup.Returner](t.env)
	if err != nil {
		return nil, err
	}
	standbys := t.cluster.Standbys()[:n]
	for i, h := range standbys {
		if i > 0 {
			if err := t.load.Run(ctx, betweenLosses); err != nil {
				return nil, err
			}
		}
		began, confirmed, err := cutPower(ctx, h)
		if err != nil {
			return nil, err
		}
		if i < n-1 {
			t.load.Collector.MarkAt(began, history.MarkFault)
		} else {
			t.markInjected(began, confirmed)
		}
		t.addEvent(fmt.Sprintf("power cut on standby %d", i+1), began, confirmed)
	}
	if hold > 0 {
		if err := t.load.Run(ctx, hold); err != nil {
			return nil, err
		}
		t.recordReadLevels(ctx)
		t.current().until = time.Now()
		t.addEvent(fmt.Sprintf("without %s", countStandbys(n)), t.current().confirmed, t.current().until)
	}
	return t.thenAwaitWrites(func(ctx context.Context) error {
		for i, h := range standbys {
			what := fmt.Sprintf("standby %d rejoins", i+1)
			err := t.rejoinMember(ctx, what, func(ctx context.Context) (setup.Recovery, error) { return o.Return(ctx, h) })
			if err != nil {
				return err
			}
		}
		t.failedHost = standbys[n-1]
		return nil
	}), nil
}

// recordReadLevels adds read_LEVEL_answered, 1 or 0, for a setup that has such levels.
func (t *trial) recordReadLevels(ctx context.Context) {
	if r, ok := t.env.System.(setup.LevelReader); ok {
		for level, answered := range r.ReadLevels(ctx) {
			t.metrics["read_"+level+"_answered"] = map[bool]float64{true: 1}[answered]
		}
	}
}

func countStandbys(standbys int) string {
	if standbys == 1 {
		return "one standby"
	}
	return fmt.Sprintf("%d standbys", standbys)
}

// killStandbys keeps Postgres down on the first n standbys for hold, even if an agent restarts it.
func (t *trial) killStandbys(ctx context.Context, n int, hold time.Duration) (_ recoveryStep, err error) {
	fencer, err := experiment.As[setup.Fencer](t.env)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	var releases []func() error
	end := func() error {
		var errs []error
		for _, release := range releases {
			errs = append(errs, release())
		}
		releases = nil
		return errors.Join(errs...)
	}
	defer func() { err = errors.Join(err, end()) }()
	standbys := t.cluster.Standbys()[:n]
	for _, h := range standbys {
		release, err := fencer.KeepDown(ctx, h)
		if err != nil {
			return nil, err
		}
		releases = append(releases, release)
	}
	t.markInjected(began, time.Now())
	if err := t.runLoadWatchingFailover(ctx, hold); err != nil {
		return nil, err
	}
	if err := end(); err != nil {
		return nil, err
	}
	t.current().until = time.Now()
	t.addEvent(fmt.Sprintf("Postgres is kept down on %s", countStandbys(n)), began, t.current().until)
	return func(ctx context.Context) error {
		if err := t.settle(ctx); err != nil {
			return err
		}
		if err := t.awaitWrites(ctx); err != nil || t.unrecovered() {
			return err
		}
		t.failedHost = standbys[n-1]
		return t.rejoinMember(ctx, "the standbys rejoin", t.cluster.Rejoin)
	}, nil
}
