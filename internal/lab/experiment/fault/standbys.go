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

// betweenLosses is the time from one standby's loss to the next one's.
const betweenLosses = time.Second

// loseStandbys cuts the power of one or both standbys and leaves it off for a
// while: what writes do then, and when the standbys count again.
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
					case target != postgresAlone:
						gs = append(gs, experiment.Params{"standbys": n, "hold_s": spec.Hold})
					case on.Heals > 0:
						gs = append(gs, experiment.Params{"standbys": n, "hold_s": spec.Hold, "target": target})
					}
				}
			}
			return gs
		},
		takes: func(p experiment.Params) float64 { return p["hold_s"].(float64) + 2 },
		fault: func(p experiment.Params) setup.Fault {
			if p["target"] == postgresAlone {
				return setup.StandbyPostgres
			}
			return setup.StandbyPower
		},
		power: true, silent: true,
		strike: func(ctx context.Context, t *trial) error {
			if t.env.Params["target"] == postgresAlone {
				return t.standbysKilled(ctx, int(t.num("standbys")), experiment.Seconds(t.num("hold_s")))
			}
			return t.standbysOff(ctx, int(t.num("standbys")), experiment.Seconds(t.num("hold_s")))
		},
		mend: readReturned,
	}
}

// standbyPowerOff cuts the power of one standby and gives it back at once.
func standbyPowerOff() drill {
	return drill{
		name: "standby-power-off", about: "cut a standby's power and restore it immediately",
		groups: func(_ config.Experiment, on setup.Kind) []experiment.Params {
			if on.Standbys == 0 {
				return nil
			}
			return []experiment.Params{{}}
		},
		takes: func(experiment.Params) float64 { return 2 },
		fault: func(experiment.Params) setup.Fault { return setup.StandbyPower }, power: true, silent: true,
		strike: func(ctx context.Context, t *trial) error { return t.standbysOff(ctx, 1, 0) },
		mend:   readReturned,
	}
}

// standbysOff cuts the power of the first n standbys, leaves it off for hold
// after the last one's, and brings them back. The last loss is the fault.
func (t *trial) standbysOff(ctx context.Context, n int, hold time.Duration) error {
	o, err := experiment.As[setup.Returner](t.env)
	if err != nil {
		return err
	}
	away := t.cluster.Standbys()[:n]
	for i, h := range away {
		if i > 0 {
			if err := t.load.Run(ctx, betweenLosses); err != nil {
				return err
			}
		}
		began, confirmed, err := cutPower(ctx, h)
		if err != nil {
			return err
		}
		if i < n-1 {
			t.load.Collector.MarkAt(began, history.MarkFault)
		} else {
			t.struck(began, confirmed)
		}
		t.span(fmt.Sprintf("power cut on standby %d", i+1), began, confirmed)
	}
	if hold > 0 {
		if err := t.load.Run(ctx, hold); err != nil {
			return err
		}
		t.recordReadLevels(ctx)
		t.now().until = time.Now()
		t.span(fmt.Sprintf("without %s", counted(n)), t.now().confirmed, t.now().until)
	}
	for i, h := range away {
		what := fmt.Sprintf("standby %d rejoins", i+1)
		err := t.bring(ctx, what, func(ctx context.Context) (setup.Recovery, error) { return o.Return(ctx, h) })
		if err != nil {
			return err
		}
	}
	t.lost = away[n-1]
	return t.writeOn(ctx)
}

// recordReadLevels adds read_LEVEL_answered, 1 or 0, for a setup that has such levels.
func (t *trial) recordReadLevels(ctx context.Context) {
	if r, ok := t.env.System.(setup.LevelReader); ok {
		for level, answered := range r.ReadLevels(ctx) {
			t.extra["read_"+level+"_answered"] = map[bool]float64{true: 1}[answered]
		}
	}
}

func counted(standbys int) string {
	if standbys == 1 {
		return "one standby"
	}
	return fmt.Sprintf("%d standbys", standbys)
}

// standbysKilled keeps the servers of the first n standbys dead for hold, whoever
// starts them again.
func (t *trial) standbysKilled(ctx context.Context, n int, hold time.Duration) (err error) {
	fencer, err := experiment.As[setup.Fencer](t.env)
	if err != nil {
		return err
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
	away := t.cluster.Standbys()[:n]
	for _, h := range away {
		release, err := fencer.KeepDown(ctx, h)
		if err != nil {
			return err
		}
		releases = append(releases, release)
	}
	t.struck(began, time.Now())
	if err := t.looking(ctx, hold, false); err != nil {
		return err
	}
	if err := end(); err != nil {
		return err
	}
	t.now().until = time.Now()
	t.span(fmt.Sprintf("Postgres is kept down on %s", counted(n)), began, t.now().until)
	if err := t.settle(ctx); err != nil {
		return err
	}
	if err := t.writeOn(ctx); err != nil || t.gone() {
		return err
	}
	t.lost = away[n-1]
	return t.bring(ctx, "the standbys rejoin", t.cluster.Rejoin)
}
