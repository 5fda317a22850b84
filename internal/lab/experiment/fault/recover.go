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

const (
	// defaultResumeTimeout is how long writes may take to resume after a recovery.
	defaultResumeTimeout = 60 * time.Second
	// stepTimeout limits one short call to the setup, and one poll for an acknowledgement.
	stepTimeout = 5 * time.Second
	// afterThaw is how long a former primary keeps running beside the new one after a
	// freeze or partition has ended. A split brain would acknowledge writes in that time.
	afterThaw = 2 * time.Second
)

// recoveryStep restores service after one fault and waits for writes to resume.
// If the setup fails to do so, the step records that in the trial and returns nil.
type recoveryStep func(ctx context.Context) error

// recover is phase 4. It runs the recovery step and reports whether another fault
// follows (repeat_in_load). In that case it first rejoins the failed members, under load.
func (t *trial) recover(ctx context.Context, step recoveryStep) (repeat bool, err error) {
	if err := step(ctx); err != nil {
		return false, err
	}
	t.faultsLeft--
	if t.faultsLeft == 0 || t.isDown() {
		return false, nil
	}
	if _, err := t.rejoin(ctx); err != nil || t.rejoinErr != nil {
		return false, err
	}
	return true, t.stage(ctx)
}

// recoverWith returns the usual recovery step: restore service by calling how, then await writes.
func (t *trial) recoverWith(how func(context.Context) (setup.Recovery, error)) recoveryStep {
	return t.thenAwaitWrites(func(ctx context.Context) error { return t.restoreService(ctx, how) })
}

// thenAwaitWrites returns a recovery step that calls restore and then awaits writes.
func (t *trial) thenAwaitWrites(restore func(context.Context) error) recoveryStep {
	return func(ctx context.Context) error {
		if err := restore(ctx); err != nil {
			return err
		}
		return t.awaitWrites(ctx)
	}
}

// recoveredAs returns the recovery step for a setup call that both injected the fault and
// recovered from it, such as a restart. rec and err are that call's results.
func (t *trial) recoveredAs(rec setup.Recovery, err error) recoveryStep {
	return t.recoverWith(func(context.Context) (setup.Recovery, error) { return rec, err })
}

// noRecovery is the recovery step for a setup that has already failed to recover.
func noRecovery(context.Context) error { return nil }

// restoreService calls how, which makes the setup accept writes again, and records the outcome.
// A setup that does not recover or does not fail over is a result, so the error is then nil.
func (t *trial) restoreService(ctx context.Context, how func(context.Context) (setup.Recovery, error)) error {
	s := t.current()
	var err error
	s.recovered, err = how(ctx)
	t.addRecovery(s.recovered)
	switch {
	case setupTimedOut(ctx, err, setup.ErrNotTaken):
		t.failoverErr = err
		t.env.Trace("%v", err)
		return nil
	case errors.Is(err, setup.ErrDataUnreadable), setupTimedOut(ctx, err, setup.ErrNoStart):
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

// setupTimedOut reports whether err is the given timeout of the setup. If ctx has ended,
// the setup did not get its full time, so the error says nothing about it.
func setupTimedOut(ctx context.Context, err, timeout error) bool {
	return errors.Is(err, timeout) && ctx.Err() == nil
}

// markUnrecovered records a failed recovery.
func (t *trial) markUnrecovered(why error) {
	t.recoveryErr = why
	// A replica in a bucket may lag without limit, but it must restore to a database.
	replica := t.env.Kind.Bucket && errors.Is(why, setup.ErrNoStart)
	t.survivors.Corrupt = t.survivors.Corrupt || replica || errors.Is(why, setup.ErrDataUnreadable)
	t.env.Trace("%v", why)
}

// unrecovered reports whether a recovery has failed.
func (t *trial) unrecovered() bool { return t.recoveryErr != nil }

// isDown reports whether the setup failed to recover or acknowledges no writes.
func (t *trial) isDown() bool { return t.unrecovered() || t.writesStopped }

// healsItself reports whether the setup recovers without the lab's script.
func (t *trial) healsItself() bool {
	_, heals := t.cluster.(setup.Healing)
	return heals
}

// failOverDuringFault recovers from a freeze or partition that still lasts: a standby
// takes over, and only then does the fault end. If none takes over, the old primary may continue.
func (t *trial) failOverDuringFault(ctx context.Context, what string, end func() error) error {
	promoter, err := experiment.As[setup.Promoter](t.env)
	if err != nil {
		return err
	}
	if err := t.restoreService(ctx, promoter.TakeOver); err != nil {
		return err
	}
	if t.failoverErr != nil {
		if err := t.endFaultAfterHold(ctx, what, end, t.runLoadWatchingFailover); err != nil {
			return err
		}
		if err := t.settle(ctx); err != nil {
			return err
		}
		return t.awaitWrites(ctx)
	}
	if err := t.awaitWrites(ctx); err != nil {
		return err
	}
	if err := t.endFaultAfterHold(ctx, what, end, t.load.Run); err != nil {
		return err
	}
	return t.load.Run(ctx, afterThaw)
}

// settle waits for the setup after a fault has ended. With automatic failover, it may have
// another primary by then. Any other setup simply continues.
func (t *trial) settle(ctx context.Context) error {
	c, ok := t.cluster.(setup.Healing)
	if !ok {
		t.current().recovered.How = "automatic: writes resumed when the fault ended"
		return nil
	}
	began := t.current().began
	return t.restoreService(ctx, func(ctx context.Context) (setup.Recovery, error) {
		rec, err := c.Settle(ctx, began)
		if early := t.earlyFailover; err == nil && !early.Promoted.IsZero() {
			rec.Promoted, rec.Detected, rec.How, rec.Events = early.Promoted, early.Detected, early.How, early.Events
			t.earlyFailover = setup.Recovery{}
		}
		return rec, err
	})
}

// recoverFromCrash restores service after the primary's server has crashed.
func (t *trial) recoverFromCrash(ctx context.Context) error {
	if t.healsItself() {
		return t.settle(ctx)
	}
	o, err := experiment.As[setup.Reviver](t.env)
	if err != nil {
		return err
	}
	return t.restoreService(ctx, o.Revive)
}

// awaitWrites waits for the first acknowledgement after the recovery, then runs the load for after_s.
// If no write is acknowledged in time, it sets writesStopped.
func (t *trial) awaitWrites(ctx context.Context) error {
	if t.unrecovered() {
		return nil
	}
	if err := t.load.Resume(ctx); err != nil {
		return err
	}
	t.events = append(t.events, timelineEvent{what: "first acknowledged write", kind: result.EventFirstAck, faultNumber: len(t.injections)})
	since := time.Now() // not since the fault: a write may have succeeded just before the setup stopped
	timeout := cmp.Or(t.resumeTimeout, t.env.Timeout(defaultResumeTimeout))
	for time.Since(since) < timeout {
		poll, cancel := context.WithTimeout(ctx, min(stepTimeout, timeout))
		err := t.load.WaitAck(poll, since)
		timedOut := poll.Err() != nil && ctx.Err() == nil
		cancel()
		switch {
		case err == nil:
			if err := t.load.Run(ctx, t.seconds("after_s")); err != nil {
				return err
			}
			return t.confirmWrites(ctx, timeout)
		case !timedOut:
			return fmt.Errorf("wait for the first write after the cut: %w", err)
		}
		// A server that restarted without its ledger table will never accept a write.
		if err := t.tryRead(ctx); errors.Is(err, setup.ErrDataUnreadable) {
			t.env.Trace("%v", err)
			t.writesStopped = true
			return nil
		}
	}
	t.env.Trace("no write was acknowledged within %s of the recovery", timeout)
	t.writesStopped = true
	return nil
}

// confirmWrites waits for the acknowledgement of a write that is sent from now on.
// If the setup has stopped again, this keeps the load running until that outage ends.
func (t *trial) confirmWrites(ctx context.Context, timeout time.Duration) error {
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := t.load.WaitAck(waiting, time.Now())
	timedOut := waiting.Err() != nil && ctx.Err() == nil
	if err != nil && timedOut {
		t.env.Trace("writes resumed, then stopped again for over %s", timeout)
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
