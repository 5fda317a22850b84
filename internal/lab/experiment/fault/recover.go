package fault

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// restoreService brings the setup back to taking writes. That it does not come back, or
// that nobody takes over, is a finding, no error.
func (t *trial) restoreService(ctx context.Context, how func(context.Context) (setup.Recovery, error)) error {
	s := t.current()
	var err error
	s.recovered, err = how(ctx)
	t.addRecovery(s.recovered)
	switch {
	case errors.Is(err, setup.ErrNotTaken) && ctx.Err() == nil:
		t.failoverErr = err
		t.env.Trace("%v", err)
		return nil
	case errors.Is(err, setup.ErrDataUnreadable), errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil: // else it was not given its time
		t.markUnrecovered(err)
		return nil
	case err != nil:
		return fmt.Errorf("recover the setup: %w", err)
	}
	t.load.Collector.MarkAt(s.recovered.Done, "setup recovered")
	t.env.Trace("%s, %s after the cut", s.recovered.How, s.recovered.Done.Sub(s.began).Round(time.Millisecond))
	if !slices.ContainsFunc(s.recovered.Events, func(e setup.Event) bool { return e.Kind == result.EventPromoted }) {
		t.addPromotion(s.recovered.Promoted)
	}
	t.addEvent("the setup recovered", s.recovered.Done, time.Time{})
	return nil
}

// markUnrecovered books that the setup did not come back, which is a finding, no error.
func (t *trial) markUnrecovered(why error) {
	t.recoveryErr = why
	// A replica may lag without a bound, but it must yield a database.
	replica := t.env.Kind.Bucket && errors.Is(why, setup.ErrNoStart)
	t.survivors.Corrupt = t.survivors.Corrupt || replica || errors.Is(why, setup.ErrDataUnreadable)
	t.env.Trace("%v", why)
}

// unrecovered says that the setup did not come back, which is a finding, no error.
func (t *trial) unrecovered() bool { return t.recoveryErr != nil }

// settle sees what a setup has made of a fault that is over: a plain one goes on,
// one that heals itself may have another primary.
func (t *trial) settle(ctx context.Context) error {
	c, ok := t.cluster.(setup.Healing)
	if !ok {
		t.current().recovered.How = "automatic: writes resumed when the fault ended"
		return nil
	}
	began := t.current().began
	return t.restoreService(ctx, func(ctx context.Context) (setup.Recovery, error) {
		rec, err := c.Settle(ctx, began)
		if err == nil && !t.earlyFailover.Promoted.IsZero() {
			rec.Promoted, rec.Detected, rec.How, rec.Events = t.earlyFailover.Promoted, t.earlyFailover.Detected, t.earlyFailover.How, t.earlyFailover.Events
			t.earlyFailover = setup.Recovery{}
		}
		return rec, err
	})
}

// recoverFromCrash sees the setup take writes again whose primary crashed.
func (t *trial) recoverFromCrash(ctx context.Context) error {
	if _, ok := t.cluster.(setup.Healing); ok {
		return t.settle(ctx)
	}
	o, err := experiment.As[setup.Reviver](t.env)
	if err != nil {
		return err
	}
	return t.restoreService(ctx, o.Revive)
}

// awaitWrites waits until writes work, now that all was done for it, and lets the load
// go on.
func (t *trial) awaitWrites(ctx context.Context) error {
	if t.unrecovered() {
		return nil
	}
	if err := t.load.Resume(ctx); err != nil {
		return err
	}
	t.events = append(t.events, timelineEvent{what: "first acknowledged write", kind: result.EventFirstAck, faultNumber: len(t.injections)})
	since := time.Now() // not from the fault on: a write may have got through before the setup stopped
	patience := cmp.Or(t.resumeTimeout, t.env.Timeout(defaultResumeTimeout))
	for time.Since(since) < patience {
		first, cancel := context.WithTimeout(ctx, min(stepTimeout, patience))
		err := t.load.WaitAck(first, since)
		timeout := first.Err() != nil && ctx.Err() == nil
		cancel()
		switch {
		case err == nil:
			if err := t.load.Run(ctx, experiment.Seconds(t.param("after_s"))); err != nil {
				return err
			}
			return t.confirmWrites(ctx, patience)
		case !timeout:
			return fmt.Errorf("wait for the first write after the cut: %w", err)
		}
		// A server that came back without its ledger will never take a write.
		if err := t.tryRead(ctx); errors.Is(err, setup.ErrDataUnreadable) {
			t.env.Trace("%v", err)
			t.writesStopped = true
			return nil
		}
	}
	t.env.Trace("no write was acknowledged within %s of the recovery", patience)
	t.writesStopped = true
	return nil
}

// confirmWrites waits until a write comes back that is sent from now on: a setup that
// stopped again is not to be left before its second outage has ended.
func (t *trial) confirmWrites(ctx context.Context, patience time.Duration) error {
	waiting, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := t.load.WaitAck(waiting, time.Now())
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		t.env.Trace("writes resumed, then stopped again for over %s", patience)
		t.writesStopped = true
		return nil
	}
	return err
}

// tryRead returns the error of reading the ledger now.
func (t *trial) tryRead(ctx context.Context) error {
	ctx, cancel := t.env.Within(ctx, stepTimeout)
	defer cancel()
	_, err := t.readOnce(ctx, nil)
	return err
}
