package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// switchover asks the setup for another primary, by its own command.
func switchover() drill {
	return drill{
		name: "switchover", about: "run a planned switchover",
		groups: failoverGroup, faultSeconds: func(experiment.Params) float64 { return 5 },
		fault: func(experiment.Params) setup.Fault { return setup.Switchover },
		inject: func(ctx context.Context, t *trial) error {
			s, ok := t.cluster.(setup.Switcher)
			if !ok {
				return fmt.Errorf("setup %s cannot switch over", t.env.Kind.Name)
			}
			now := time.Now()
			t.markInjected(now, now)
			t.addEvent("switchover requested", now, time.Time{})
			err := t.restoreService(ctx, s.Switchover)
			if err == nil && t.failoverErr != nil {
				err = t.settle(ctx) // whoever is the primary now
			}
			if err != nil {
				return err
			}
			return t.awaitWrites(ctx)
		},
		rejoin: rejoinFormerPrimary,
	}
}
