package fault

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// restart restarts the primary cleanly. Its downtime is the least that a minor upgrade costs.
func restart() drill {
	return drill{
		name: "restart", about: "restart the primary cleanly",
		groups: restartGroups, faultSeconds: func(experiment.Params) float64 { return 1 },
		fault:  func(experiment.Params) setup.Fault { return setup.Restart },
		inject: injectRestart,
	}
}

func injectRestart(ctx context.Context, t *trial) (recoveryStep, error) {
	restarter, err := experiment.As[setup.Restarter](t.env)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	stopped, rec, err := restarter.Restart(ctx)
	if !stopped.IsZero() {
		t.markInjected(began, stopped)
		t.addEvent("the primary shuts down", began, stopped)
		t.addEvent("the primary starts", stopped, rec.Done)
	}
	return t.recoveredAs(rec, err), nil
}

// restartGroups returns one group, except for a failover manager that offers no restart.
func restartGroups(_ config.Experiment, on setup.Kind) []experiment.Params {
	if on.Heals > 0 && !setup.Implements[setup.Restarter](on) {
		return nil
	}
	return []experiment.Params{{}}
}
