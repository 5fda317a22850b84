package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// hostLost cuts the primary's power and wipes its disk.
func hostLost() drill {
	return drill{
		name: "host-lost", about: "cut the primary's power and wipe its disk",
		keys: []string{"interval_ms", "size_mb", "bucket_ms"}, requires: []place.Capability{place.CanWipe},
		groups: singleGroup, faultSeconds: func(experiment.Params) float64 { return 3 },
		fault: func(experiment.Params) setup.Fault { return setup.HostLost }, power: true, silent: true,
		inject: injectHostLost,
		rejoin: func(ctx context.Context, t *trial) (secondRead, error) {
			// Read the wiped host, whose data was recloned.
			former := t.failedHost
			r, err := rejoinFormerPrimary(ctx, t)
			if r.host != nil {
				r.host = former
			}
			return r, err
		},
	}
}

func injectHostLost(ctx context.Context, t *trial) (recoveryStep, error) {
	recovery, err := t.powerOffPrimary(ctx, func(h place.Host) error { return t.wipe(ctx, h) })
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		if err := recovery(ctx); err != nil || !t.unrecovered() {
			return err
		}
		return t.load.Run(ctx, t.seconds("after_s")) // so that the history shows that writes keep failing
	}, nil
}

// wipe empties the disk of a host that is off.
func (t *trial) wipe(ctx context.Context, h place.Host) error {
	w, ok := h.(place.Wiper)
	if !ok {
		return fmt.Errorf("this place cannot wipe the disk of %s", h.Name())
	}
	began := time.Now()
	if err := w.Wipe(ctx); err != nil {
		return err
	}
	t.failedHost = h
	t.addEvent("the primary's disk is wiped", began, time.Now())
	return nil
}
