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

// recover brings the setup back to taking writes. That it does not come back, or
// that nobody takes over, is a finding, no error.
func (t *trial) recover(ctx context.Context, how func(context.Context) (setup.Recovery, error)) error {
	s := t.now()
	var err error
	s.recovered, err = how(ctx)
	t.record(s.recovered)
	switch {
	case errors.Is(err, setup.ErrNotTaken) && ctx.Err() == nil:
		t.notTaken = err
		t.env.Trace("%v", err)
		return nil
	case errors.Is(err, setup.ErrDataUnreadable), errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil: // else it was not given its time
		t.stayAway(err)
		return nil
	case err != nil:
		return fmt.Errorf("recover the setup: %w", err)
	}
	t.load.Collector.MarkAt(s.recovered.Done, "setup recovered")
	t.env.Trace("%s, %s after the cut", s.recovered.How, s.recovered.Done.Sub(s.began).Round(time.Millisecond))
	if !slices.ContainsFunc(s.recovered.Events, func(e setup.Event) bool { return e.Kind == result.EventPromoted }) {
		t.promoted(s.recovered.Promoted)
	}
	t.span("the setup recovered", s.recovered.Done, time.Time{})
	return nil
}

// stayAway books that the setup did not come back, which is a finding, no error.
func (t *trial) stayAway(why error) {
	t.noStart = why
	// A replica may lag without a bound, but it must yield a database.
	replica := t.env.Kind.Bucket && errors.Is(why, setup.ErrNoStart)
	t.found.Corrupt = t.found.Corrupt || replica || errors.Is(why, setup.ErrDataUnreadable)
	t.env.Trace("%v", why)
}

// gone says that the setup did not come back, which is a finding, no error.
func (t *trial) gone() bool { return t.noStart != nil }

// settle sees what a setup has made of a fault that is over: a plain one goes on,
// one that heals itself may have another primary.
func (t *trial) settle(ctx context.Context) error {
	c, ok := t.cluster.(setup.Healing)
	if !ok {
		t.now().recovered.How = "automatic: writes resumed when the fault ended"
		return nil
	}
	began := t.now().began
	return t.recover(ctx, func(ctx context.Context) (setup.Recovery, error) {
		rec, err := c.Settle(ctx, began)
		if err == nil && !t.early.Promoted.IsZero() {
			rec.Promoted, rec.Detected, rec.How, rec.Events = t.early.Promoted, t.early.Detected, t.early.How, t.early.Events
			t.early = setup.Recovery{}
		}
		return rec, err
	})
}

// revived sees the setup take writes again whose primary crashed.
func (t *trial) revived(ctx context.Context) error {
	if _, ok := t.cluster.(setup.Healing); ok {
		return t.settle(ctx)
	}
	o, err := experiment.As[setup.Reviver](t.env)
	if err != nil {
		return err
	}
	return t.recover(ctx, o.Revive)
}

// writeOn waits until writes work, now that all was done for it, and lets the load
// go on.
func (t *trial) writeOn(ctx context.Context) error {
	if t.gone() {
		return nil
	}
	if err := t.load.Resume(ctx); err != nil {
		return err
	}
	t.spans = append(t.spans, span{what: "first acknowledged write", kind: result.EventFirstAck, strike: len(t.strikes)})
	since := time.Now() // not from the fault on: a write may have got through before the setup stopped
	patience := cmp.Or(t.patience, t.env.Timeout(writableAgain))
	for time.Since(since) < patience {
		first, cancel := context.WithTimeout(ctx, min(lookEvery, patience))
		err := t.load.WaitAck(first, since)
		timeout := first.Err() != nil && ctx.Err() == nil
		cancel()
		switch {
		case err == nil:
			if err := t.load.Run(ctx, experiment.Seconds(t.num("after_s"))); err != nil {
				return err
			}
			return t.stillWrites(ctx, patience)
		case !timeout:
			return fmt.Errorf("wait for the first write after the cut: %w", err)
		}
		// A server that came back without its ledger will never take a write.
		if err := t.tryRead(ctx); errors.Is(err, setup.ErrDataUnreadable) {
			t.env.Trace("%v", err)
			t.mute = true
			return nil
		}
	}
	t.env.Trace("no write was acknowledged within %s of the recovery", patience)
	t.mute = true
	return nil
}

// stillWrites waits until a write comes back that is sent from now on: a setup that
// stopped again is not to be left before its second outage has ended.
func (t *trial) stillWrites(ctx context.Context, patience time.Duration) error {
	waiting, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := t.load.WaitAck(waiting, time.Now())
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		t.env.Trace("writes resumed, then stopped again for over %s", patience)
		t.mute = true
		return nil
	}
	return err
}

// tryRead returns the error of reading the ledger now.
func (t *trial) tryRead(ctx context.Context) error {
	ctx, cancel := t.env.Within(ctx, lookEvery)
	defer cancel()
	_, err := t.readOnce(ctx, nil)
	return err
}
