package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// resyncFailure cuts the power of the only complete copy of a mirrored volume. The correct
// result is an outage until that host is back, with nothing lost.
func resyncFailure() drill {
	return drill{
		name: "resync-failure", about: "fail over a DRBD volume, then cut the new primary's power during the resync",
		groups: func(_ config.Experiment, on setup.Kind) []experiment.Params {
			if !on.Volume.Mirrored() {
				return nil
			}
			return []experiment.Params{{}}
		},
		faultSeconds: func(experiment.Params) float64 { return 60 },
		fault:        func(experiment.Params) setup.Fault { return setup.ResyncFailure }, power: true, silent: true,
		inject: injectResyncFailure,
		rejoin: func(ctx context.Context, t *trial) (secondRead, error) {
			return t.rejoinAll(ctx, "the resync completes")
		},
	}
}

// injectResyncFailure needs a resync to interrupt. It causes one by a first power cut and failover.
func injectResyncFailure(ctx context.Context, t *trial) (recoveryStep, error) {
	first := t.cluster.Primary()
	failover, err := t.powerOffPrimary(ctx, nil)
	if err != nil {
		return nil, err
	}
	if err := failover(ctx); err != nil {
		return nil, err
	}
	if t.isDown() {
		return noRecovery, nil
	}
	source := t.cluster.Primary()
	if err := startResync(ctx, source, first); err != nil {
		return nil, fmt.Errorf("start a resync: %w", err)
	}
	t.addEvent("the former primary is resynchronising", time.Now(), time.Time{})
	t.injections = append(t.injections, &injection{})
	recovery, err := t.powerOffPrimary(ctx, nil)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		if err := recovery(ctx); err != nil || t.unrecovered() {
			return err
		}
		t.metrics["promotion_refused"] = 0
		if t.cluster.Primary() == source {
			t.metrics["promotion_refused"] = 1
		}
		second := t.current()
		t.metrics["second_recovery_ms"] = experiment.Millis(second.recovered.Done.Sub(second.began))
		t.injections[0].recovered.How = "after a failover and a second power cut, " + second.recovered.How
		return nil
	}, nil
}

func startResync(ctx context.Context, source, target place.Host) error {
	volume, ok := source.(place.Resyncer)
	if !ok {
		return errors.New("this place cannot control it")
	}
	if err := volume.Throttle(ctx); err != nil {
		return err
	}
	if err := setup.PowerOn(ctx, target); err != nil {
		return err
	}
	return volume.WaitResyncing(ctx)
}
