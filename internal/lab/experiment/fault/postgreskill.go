package fault

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// targetPostgres kills only the standbys' Postgres. Their hosts and agents keep running.
const targetPostgres = "postgres"

// postgresKill kills the primary's postmaster. The host and any agent keep running.
// If there is no agent, the lab's script restarts Postgres.
func postgresKill() drill {
	return drill{
		name: "postgres-kill", about: "kill the primary's postmaster with SIGKILL",
		groups: singleGroup, faultSeconds: func(experiment.Params) float64 { return 3 },
		fault:  func(experiment.Params) setup.Fault { return setup.PostgresKill },
		inject: injectPostgresKill,
		rejoin: rejoinFormerPrimary,
	}
}

func injectPostgresKill(ctx context.Context, t *trial) (recoveryStep, error) {
	primary := t.cluster.Primary()
	began := time.Now()
	if err := t.killServer(ctx, primary); err != nil {
		return nil, err
	}
	t.markInjected(began, time.Now())
	t.addEvent("the primary's postmaster is killed", began, t.current().confirmed)
	return t.thenAwaitWrites(t.recoverFromCrash), nil
}

func (t *trial) killServer(ctx context.Context, h place.Host) error {
	k, err := experiment.As[setup.Killer](t.env)
	if err != nil {
		return err
	}
	ctx, cancel := t.env.Within(ctx, stepTimeout)
	defer cancel()
	return k.Kill(ctx, h)
}
