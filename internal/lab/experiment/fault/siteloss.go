package fault

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// siteLoss cuts the power of every host permanently, and restores from the bucket on a spare host.
func siteLoss() drill {
	return drill{
		name: result.SiteLoss, about: "lose all hosts, then restore from the bucket alone",
		requires: []place.Capability{place.CanPartition},
		groups:   archiveGroups, archive: true,
		faultSeconds: func(p experiment.Params) float64 {
			interval, _ := result.Number(p["interval_ms"])
			return experiment.ArchiveDeploySeconds + interval/2000
		},
		fault: func(experiment.Params) setup.Fault { return setup.SiteLost }, power: true, silent: true,
		inject: injectSiteLoss,
	}
}

func injectSiteLoss(ctx context.Context, t *trial) (recoveryStep, error) {
	a, err := experiment.As[setup.Archiving](t.env)
	if err != nil {
		return nil, err
	}
	if err := t.randomDelay(ctx); err != nil {
		return nil, err
	}
	began, confirmed, err := cutPowerOfAll(ctx, t.env.Hosts())
	if err != nil {
		return nil, err
	}
	t.markInjected(began, confirmed)
	t.addEvent("all hosts lost", began, confirmed)
	used, err := a.Usage(ctx)
	if err != nil {
		return nil, err
	}
	t.metrics = map[string]float64{
		"bucket_bytes": float64(used.Bytes), "requests": float64(used.Requests),
		"requests_per_min": float64(used.Requests) / began.Sub(used.Since).Minutes(),
	}
	return t.recoverWith(func(ctx context.Context) (setup.Recovery, error) { return t.restoreOnSpare(ctx, a) }), nil
}

// restoreOnSpare restores the database from the bucket on the spare host.
func (t *trial) restoreOnSpare(ctx context.Context, a setup.Archiving) (setup.Recovery, error) {
	// The driver's connection attempts would slow down a tool that recovers on the public port.
	spare := a.ArchiveEnv().Spare
	if err := inBothDirections(spare, t.env.Client, func(p place.Partitioner, to place.Host) error { return p.Cut(ctx, to) }); err != nil {
		return setup.Recovery{}, err
	}
	took, restoreErr := a.Restore(ctx)
	if err := healPartitions(ctx, spare, t.env.Client); err != nil {
		return setup.Recovery{}, err
	}
	if restoreErr != nil {
		return setup.Recovery{}, restoreErr
	}
	t.metrics["restore_ms"] = experiment.Millis(took)
	return setup.Recovery{How: "restored from the bucket on a spare host", Operator: true, Done: time.Now()}, nil
}
