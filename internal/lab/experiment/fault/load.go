package fault

import (
	"context"
	"math/rand/v2"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// startLoad is phase 2. It starts the drivers and lets them write for the parameter "seconds".
// They keep writing until the check phase. The collector records each write's id and outcome
// (acknowledged, refused or unknown) in the history, on a host that no fault touches.
func (t *trial) startLoad(ctx context.Context) (err error) {
	primary := t.cluster.Primary()
	var secondDriverHost place.Host
	if t.hasSecondDriver() {
		secondDriverHost = primary
	}
	if t.load, err = experiment.StartLoad(ctx, t.env, secondDriverHost); err != nil {
		return err
	}
	t.env.Trace("the load runs on %s", primary.Name())
	return t.load.Run(ctx, t.seconds("seconds"))
}

func (t *trial) hasSecondDriver() bool {
	return t.drill.secondDriver != nil && t.drill.secondDriver(t.env.Params)
}

// randomDelay continues the load for a random part of the upload interval. The load starts
// right after an upload, so a fixed delay would always hit the same point of the cycle.
func (t *trial) randomDelay(ctx context.Context) error {
	phase := rand.New(rand.NewPCG(t.env.Seed, uint64(len(t.injections)-1))).Float64()
	return t.load.Run(ctx, experiment.Seconds(phase*t.param("interval_ms")/1000))
}
