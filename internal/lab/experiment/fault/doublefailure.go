package fault

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// targetSuccessor makes the second failure hit the new primary.
const targetSuccessor = "successor"

// doubleFailure cuts the power of two of three hosts. Writes may stop, but no acknowledged
// write may be missing once the hosts are back.
func doubleFailure() drill {
	return drill{
		name: "double-failure", about: "cut the power of the primary and of a standby or the new primary",
		keys: []string{"hold", "targets"},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			if on.Standbys < 2 {
				return nil
			}
			var gs []experiment.Params
			for _, target := range spec.Targets {
				gs = append(gs, experiment.Params{"hold_s": spec.Hold, "target": target})
			}
			return gs
		},
		faultSeconds: func(p experiment.Params) float64 { return holdSeconds(p) + 10 },
		fault:        func(experiment.Params) setup.Fault { return setup.DoubleFailure }, power: true, silent: true,
		inject: func(ctx context.Context, t *trial) (recoveryStep, error) {
			if t.env.Params["target"] == targetSuccessor {
				return t.powerOffPrimaryAndSuccessor(ctx)
			}
			return t.powerOffPrimaryAndStandby(ctx)
		},
		rejoin: func(ctx context.Context, t *trial) (secondRead, error) {
			return t.rejoinAll(ctx, "all nodes rejoin")
		},
	}
}

func (t *trial) powerOffPrimaryAndStandby(ctx context.Context) (recoveryStep, error) {
	two := []place.Host{t.cluster.Primary(), t.cluster.Standbys()[0]}
	began, confirmed, err := cutPowerOfAll(ctx, two)
	if err != nil {
		return nil, err
	}
	t.markInjected(began, confirmed)
	t.addEvent("power cut on the primary and a standby", began, confirmed)
	return t.keepDown(ctx, two)
}

func (t *trial) powerOffPrimaryAndSuccessor(ctx context.Context) (recoveryStep, error) {
	first := t.cluster.Primary()
	began, confirmed, err := cutPower(ctx, first)
	if err != nil {
		return nil, err
	}
	t.markInjected(began, confirmed) // times count from the first cut
	rec, err := t.cluster.Recover(ctx)
	if setupTimedOut(ctx, err, setup.ErrNoStart) { // the first failover failed, so there is no new primary
		t.addEvent("power cut on the primary", began, confirmed)
		t.markUnrecovered(err)
		return noRecovery, nil
	}
	if err != nil {
		return nil, err
	}
	second := t.cluster.Primary()
	began2, confirmed2, err := cutPower(ctx, second)
	if err != nil {
		return nil, err
	}
	t.addEvent("power cut on the primary", began, confirmed)
	t.addPromotion(rec.Promoted)
	t.addEvent("power cut on the new primary", began2, confirmed2)
	if !t.healsItself() {
		return t.keepDown(ctx, []place.Host{second}) // the script knows the last primary
	}
	return t.keepDown(ctx, []place.Host{first, second}) // the stale one first
}

// keepDown leaves the failed hosts off for hold_s. Its recovery step powers them on in the given order.
func (t *trial) keepDown(ctx context.Context, order []place.Host) (recoveryStep, error) {
	o, err := experiment.As[setup.ColdStarter](t.env)
	if err != nil {
		return nil, err
	}
	if err := t.load.Run(ctx, t.seconds("hold_s")); err != nil {
		return nil, err
	}
	t.current().until = time.Now()
	t.addEvent("two hosts are down", t.current().confirmed, t.current().until)
	return t.recoverWith(func(ctx context.Context) (setup.Recovery, error) { return o.RecoverAll(ctx, order) }), nil
}
