package fault

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// powerOff cuts the power of the primary's host while a driver writes.
func powerOff() drill {
	return drill{
		name: "power-off", about: "cut the primary's power",
		keys:   []string{"lag_ms", "interval_ms", "size_mb", "bucket_ms"},
		groups: lagGroups, faultSeconds: func(p experiment.Params) float64 { return float64(p["lag_ms"].(int)) / 1000 },
		fault: func(experiment.Params) setup.Fault { return setup.HostPower }, power: true, silent: true,
		inject: func(ctx context.Context, t *trial) (recoveryStep, error) { return t.powerOffPrimary(ctx, nil) },
		rejoin: rejoinFormerPrimary,
	}
}

// lagGroups returns one group for each replication lag that the setup can have.
func lagGroups(spec config.Experiment, on setup.Kind) []experiment.Params {
	var gs []experiment.Params
	for _, lag := range spec.LagMs {
		hasReplica := on.Standbys > 0 || on.Volume.Mirrored()
		if lag > 0 && !hasReplica {
			continue
		}
		gs = append(gs, experiment.Params{"lag_ms": lag})
	}
	return gs
}

// powerOffPrimary cuts the primary's power, after lag_ms without replication.
// If whileOff is not nil, it is called with the host before the recovery.
func (t *trial) powerOffPrimary(ctx context.Context, whileOff func(place.Host) error) (recoveryStep, error) {
	if err := t.randomDelay(ctx); err != nil {
		return nil, err
	}
	primary := t.cluster.Primary()
	lag := time.Duration(t.param("lag_ms")) * time.Millisecond
	replicas := t.cluster.Standbys()
	if mirrored, ok := primary.(place.Mirrored); ok {
		replicas = slices.Concat(replicas, mirrored.Mirrors())
	}
	lagBegan, err := t.lagStandbys(ctx, lag, primary, replicas...)
	if err != nil {
		return nil, err
	}
	began, confirmed, err := cutPower(ctx, primary)
	if err != nil {
		return nil, err
	}
	t.markInjected(began, confirmed)
	t.addEvent("standbys partitioned from the primary", lagBegan, began)
	t.addEvent("power cut on the primary", began, confirmed)
	if whileOff != nil {
		if err := whileOff(primary); err != nil {
			return nil, err
		}
	}
	if lag > 0 {
		if err := healPartitions(ctx, primary, replicas...); err != nil {
			return nil, err
		}
	}
	return t.recoverWith(t.cluster.Recover), nil
}
