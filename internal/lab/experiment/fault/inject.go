package fault

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// fault is what is done to the setup: a host whose disk is wiped with its power
// is lost when it loses it.
func (t *trial) fault() setup.Fault {
	f := t.drill.fault(t.env.Params)
	if f == setup.HostPower && t.env.Volume == place.Instance {
		return setup.HostLost
	}
	return f
}

// markInjected notes when the fault began and when it was complete.
func (t *trial) markInjected(began, confirmed time.Time) {
	t.current().began, t.current().confirmed = began, confirmed
	t.load.Collector.MarkAt(began, history.MarkCut)
	t.load.Collector.MarkAt(confirmed, history.MarkDead)
	if t.drill.power {
		t.load.PrimaryDown()
	}
}

// cutPower cuts the power of a host.
func cutPower(ctx context.Context, h place.Host) (began, confirmed time.Time, err error) {
	power, ok := h.(place.PowerCycler)
	if !ok {
		return began, confirmed, fmt.Errorf("this place cannot cut the power of %s", h.Name())
	}
	if began, confirmed, err = power.Off(ctx); err != nil {
		err = fmt.Errorf("cut the power of %s: %w", h.Name(), err)
	}
	return began, confirmed, err
}

// cutPowerOfAll cuts the power of all hosts at the same time.
func cutPowerOfAll(ctx context.Context, all []place.Host) (began, confirmed time.Time, err error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, h := range all {
		wg.Go(func() {
			b, c, e := cutPower(ctx, h)
			mu.Lock()
			defer mu.Unlock()
			if e != nil {
				err = e
				return
			}
			if began.IsZero() || b.Before(began) {
				began = b
			}
			if c.After(confirmed) {
				confirmed = c
			}
		})
	}
	wg.Wait()
	return began, confirmed, err
}

// holdFault lets a fault last that was just begun, with or without a promotion, and
// ends it. Where nobody takes over, the former primary may be the primary still:
// that is seen when the fault is over.
func (t *trial) holdFault(ctx context.Context, what string, end func() error) error {
	s, hold := t.current(), experiment.Seconds(t.param("hold_s"))
	promote := t.env.Params["promote"] == true
	if promote {
		o, err := experiment.As[setup.Promoter](t.env)
		if err != nil {
			return err
		}
		if err := t.restoreService(ctx, o.TakeOver); err != nil {
			return err
		}
		if promote = t.failoverErr == nil; promote {
			if err := t.awaitWrites(ctx); err != nil {
				return err
			}
		}
	}
	if left := hold - time.Since(s.began); left > 0 {
		if err := t.runLoadWatchingFailover(ctx, left, promote); err != nil {
			return err
		}
	}
	if err := end(); err != nil {
		return err
	}
	s.until = time.Now()
	t.addEvent(what, s.began, s.until)
	if promote {
		return t.load.Run(ctx, afterThaw)
	}
	if err := t.settle(ctx); err != nil {
		return err
	}
	return t.awaitWrites(ctx)
}

// runLoadWatchingFailover lets the load go on for d. Meanwhile it looks whether a setup that heals
// itself has another member take over: looked for afterwards, it would seem to
// have come as late. known says that this was seen already.
func (t *trial) runLoadWatchingFailover(ctx context.Context, d time.Duration, known bool) error {
	c, ok := t.cluster.(setup.Promoter)
	if _, heals := t.cluster.(setup.Healing); !ok || !heals || known {
		return t.load.Run(ctx, d)
	}
	watching, stop := context.WithCancel(ctx)
	seen := make(chan setup.Recovery, 1)
	go func() {
		rec, err := c.TakeOver(watching)
		if err != nil {
			rec = setup.Recovery{} // nobody did
		}
		seen <- rec
	}()
	err := t.load.Run(ctx, d)
	stop()
	t.earlyFailover = <-seen
	return err
}
