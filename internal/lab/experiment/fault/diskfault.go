package fault

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// diskFull fills the primary's disk for hold_s.
func diskFull() drill {
	return drill{
		name: "disk-full", about: "fill the primary's disk temporarily",
		keys: []string{"hold"}, requires: []place.Capability{place.CanControlDisk},
		groups: holdGroup, faultSeconds: holdSeconds,
		fault: func(experiment.Params) setup.Fault { return setup.DiskFull },
		inject: func(ctx context.Context, t *trial) (recoveryStep, error) {
			return t.injectDiskFault(ctx, "the primary's disk is full", func(h place.Host) (map[string]string, error) {
				s, ok := h.(place.DiskStatser)
				if !ok {
					return nil, fmt.Errorf("the disk of %s does not report its usage", h.Name())
				}
				stats, err := s.DiskStats(ctx)
				if err != nil {
					return nil, err
				}
				return map[string]string{"size": strconv.FormatFloat(max(stats["used_bytes"], 1), 'f', 0, 64)}, nil
			}, map[string]string{"size": "0"})
		},
		rejoin: rejoinFormerPrimary,
	}
}

// diskHang blocks all I/O on the primary's disk for hold_s.
func diskHang() drill {
	return drill{
		name: "disk-hang", about: "hang the primary's disk temporarily",
		keys: []string{"hold"}, requires: []place.Capability{place.CanControlDisk},
		groups: holdGroup, faultSeconds: holdSeconds,
		fault: func(experiment.Params) setup.Fault { return setup.DiskHang }, silent: true,
		inject: func(ctx context.Context, t *trial) (recoveryStep, error) {
			return t.injectDiskFault(ctx, "the primary's disk hangs", func(place.Host) (map[string]string, error) {
				return map[string]string{"hang": "true"}, nil
			}, map[string]string{"hang": "false"})
		},
		rejoin: rejoinFormerPrimary,
	}
}

// injectDiskFault applies settings to the primary's disk for hold_s, and then applies undo.
func (t *trial) injectDiskFault(ctx context.Context, what string, settings faultSettings, undo map[string]string) (recoveryStep, error) {
	primary := t.cluster.Primary()
	d, ok := primary.(place.DiskController)
	if !ok {
		return nil, fmt.Errorf("this place cannot inject disk faults on %s", primary.Name())
	}
	change, err := settings(primary)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	if err := d.SetDisk(ctx, change); err != nil {
		return nil, err
	}
	t.markInjected(began, time.Now())
	if err := t.runLoadWatchingFailover(ctx, t.seconds("hold_s")); err != nil {
		return nil, err
	}
	if err := d.SetDisk(ctx, undo); err != nil {
		return nil, err
	}
	t.current().until = time.Now()
	t.addEvent(what, began, t.current().until)
	if r, ok := t.cluster.(setup.Reviver); ok && r.Crashed() {
		return t.thenAwaitWrites(t.recoverFromCrash), nil
	}
	return t.thenAwaitWrites(t.settle), nil
}

// faultSettings returns the disk settings that cause a fault on a host.
type faultSettings func(place.Host) (map[string]string, error)
