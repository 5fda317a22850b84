package fault

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// inject is phase 3. It applies the drill's fault and returns the step that recovers from it.
func (t *trial) inject(ctx context.Context) (recoveryStep, error) {
	t.injections = append(t.injections, &injection{})
	return t.drill.inject(ctx, t)
}

// injection holds the times of one injected fault.
type injection struct {
	began     time.Time // the lab started to inject it
	confirmed time.Time // it was fully in effect
	until     time.Time // the lab ended it; zero for a fault without a duration

	recovered   setup.Recovery // how the setup came to accept writes again
	rejoined    setup.Recovery // how its failed members came back
	rejoinBegan time.Time
	rejoinTimed bool // the rejoin started at rejoinBegan, so its duration is known
}

// current returns the latest injection.
func (t *trial) current() *injection { return t.injections[len(t.injections)-1] }

// fault returns the fault whose promise applies. A power cut destroys an ephemeral disk,
// so it counts as the loss of the host there.
func (t *trial) fault() setup.Fault {
	f := t.drill.fault(t.env.Params)
	if f == setup.HostPower && t.env.Volume == place.Instance {
		return setup.HostLost
	}
	return f
}

// markInjected records in the history when the fault began and when it was fully in effect.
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

// cutPowerOfAll cuts the power of all hosts concurrently. It returns the earliest start and the latest confirmation.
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

// holdFault completes the injection of a freeze or partition, which the function end undoes.
// With the parameter "promote", the failover must happen while the fault lasts, so it is
// the returned step that ends the fault.
func (t *trial) holdFault(ctx context.Context, what string, end func() error) (recoveryStep, error) {
	if t.env.Params["promote"] == true {
		return func(ctx context.Context) error { return t.failOverDuringFault(ctx, what, end) }, nil
	}
	if err := t.endFaultAfterHold(ctx, what, end, t.runLoadWatchingFailover); err != nil {
		return nil, err
	}
	return t.thenAwaitWrites(t.settle), nil
}

// endFaultAfterHold calls runLoad for what remains of hold_s, and then ends the fault.
func (t *trial) endFaultAfterHold(ctx context.Context, what string, end func() error, runLoad func(context.Context, time.Duration) error) error {
	fault := t.current()
	if left := t.seconds("hold_s") - time.Since(fault.began); left > 0 {
		if err := runLoad(ctx, left); err != nil {
			return err
		}
	}
	if err := end(); err != nil {
		return err
	}
	fault.until = time.Now()
	t.addEvent(what, fault.began, fault.until)
	return nil
}

// runLoadWatchingFailover runs the load for d, and records an automatic failover during
// that time in earlyFailover. Polling only afterwards would date the failover too late.
func (t *trial) runLoadWatchingFailover(ctx context.Context, d time.Duration) error {
	c, ok := t.cluster.(setup.Promoter)
	if !ok || !t.healsItself() {
		return t.load.Run(ctx, d)
	}
	watching, stop := context.WithCancel(ctx)
	seen := make(chan setup.Recovery, 1)
	go func() {
		rec, err := c.TakeOver(watching)
		if err != nil {
			rec = setup.Recovery{} // no failover
		}
		seen <- rec
	}()
	err := t.load.Run(ctx, d)
	stop()
	t.earlyFailover = <-seen
	return err
}
