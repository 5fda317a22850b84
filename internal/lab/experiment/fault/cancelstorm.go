package fault

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// stormLag is how long the standbys are partitioned before the power cut. Commits that are
// cancelled in that time exist only on the primary.
const stormLag = time.Second

// cancelStorm cancels commits that wait for a synchronous standby, then cuts the primary's power.
// Postgres reports such a commit as successful, with a warning. A client that takes it
// for an acknowledgement loses it with the primary.
func cancelStorm() drill {
	return drill{
		name: "cancel-storm", about: "cancel synchronous replication waits (pg_cancel_backend), then cut the primary's power",
		keys: []string{"hold"}, requires: []place.Capability{place.CanPartition},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			if on.Standbys == 0 {
				return nil
			}
			return holdGroup(spec, on)
		},
		faultSeconds: func(p experiment.Params) float64 { return holdSeconds(p) + stormLag.Seconds() },
		fault:        func(experiment.Params) setup.Fault { return setup.CancelStorm }, power: true, silent: true,
		inject: injectCancelStorm, rejoin: rejoinFormerPrimary,
	}
}

func injectCancelStorm(ctx context.Context, t *trial) (recoveryStep, error) {
	primary, standbys := t.cluster.Primary(), t.cluster.Standbys()
	c, err := experiment.As[setup.Canceller](t.env)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	storm, err := c.CancelWaits(ctx)
	if err != nil {
		return nil, err
	}
	err = t.load.Run(ctx, t.seconds("hold_s"))
	if err == nil {
		_, err = t.lagStandbys(ctx, stormLag, primary, standbys...)
	}
	n, stormErr := storm()
	if err := errors.Join(err, stormErr); err != nil {
		return nil, err
	}
	t.addEvent("cancelling synchronous replication waits", began, time.Now())
	t.metrics["cancelled"] = float64(n)
	cut, confirmed, err := cutPower(ctx, primary)
	if err != nil {
		return nil, err
	}
	t.markInjected(cut, confirmed)
	t.addEvent("power cut on the primary", cut, confirmed)
	if err := healPartitions(ctx, primary, standbys...); err != nil {
		return nil, err
	}
	return t.recoverWith(t.cluster.Recover), nil
}
