package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// switchover runs the setup's own switchover command.
func switchover() drill {
	return drill{
		name: "switchover", about: "run a planned switchover",
		groups: failoverGroup, faultSeconds: func(experiment.Params) float64 { return 5 },
		fault:  func(experiment.Params) setup.Fault { return setup.Switchover },
		inject: injectSwitchover,
		rejoin: rejoinFormerPrimary,
	}
}

func injectSwitchover(ctx context.Context, t *trial) (recoveryStep, error) {
	switcher, ok := t.cluster.(setup.Switcher)
	if !ok {
		return nil, fmt.Errorf("setup %s cannot switch over", t.env.Kind.Name)
	}
	now := time.Now()
	t.markInjected(now, now)
	t.addEvent("switchover requested", now, time.Time{})
	return t.thenAwaitWrites(func(ctx context.Context) error {
		if err := t.restoreService(ctx, switcher.Switchover); err != nil || t.failoverErr == nil {
			return err
		}
		return t.settle(ctx) // no standby took over, so find the current primary
	}), nil
}
