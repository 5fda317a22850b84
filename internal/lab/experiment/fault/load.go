package fault

import (
	"context"
	"math/rand/v2"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// meet loads the setup, and lets it be struck as often as asked for.
func (t *trial) meet(ctx context.Context) (err error) {
	primary := t.cluster.Primary()
	var beside place.Host
	if t.drill.secondDriver != nil && t.drill.secondDriver(t.env.Params) {
		beside = primary
	}
	if t.load, err = experiment.StartLoad(ctx, t.env, beside); err != nil {
		return err
	}
	t.env.Trace("the load runs on %s", primary.Name())
	if err := t.load.Run(ctx, experiment.Seconds(t.param("seconds"))); err != nil {
		return err
	}
	for n := repeats(t.env.Params); ; n-- {
		t.injections = append(t.injections, &injection{})
		if err := t.drill.inject(ctx, t); err != nil {
			return err
		}
		if n == 1 || t.unrecovered() || t.writesStopped {
			return nil
		}
		if _, err := t.rejoin(ctx); err != nil || t.rejoinErr != nil {
			return err
		}
		if err := t.stage(ctx); err != nil {
			return err
		}
	}
}

// randomDelay continues the load for a random part of the upload interval. The load starts
// right after an upload, so a fixed delay would always hit the same point of the cycle.
func (t *trial) randomDelay(ctx context.Context) error {
	phase := rand.New(rand.NewPCG(t.env.Seed, uint64(len(t.injections)-1))).Float64()
	return t.load.Run(ctx, experiment.Seconds(phase*t.param("interval_ms")/1000))
}
