package history

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// toldWithin is how long most faults take to be told, and how long a late duplicate may take.
const toldWithin = notify.Gather + 2*notify.Interval

// awaitEnds waits until the end of every fault is told. The end of one that flaps takes 15 minutes.
func (h *history) awaitEnds() {
	h.await(toldOnce, "the end of all that was told", func() error {
		open := h.inbox.open()
		for key, e := range open {
			lingers := slices.Contains(lingeringAlarms, e.Kind) || slices.Contains(lingeringAlarms, open[e.Cause].Kind)
			if !e.Flapping && !open[e.Cause].Flapping && !lingers {
				return fmt.Errorf("%s is still open", key)
			}
		}
		return nil
	})
}

// awaitSilence waits until earlier steps can send nothing more, so that each message belongs to the next.
func (h *history) awaitSilence() {
	h.await(harness, "the messages of earlier faults", func() error {
		if h.calendar.troubled(since(time.Now().Add(-toldWithin))) {
			return errors.New("some may still come")
		}
		return nil
	})
	h.sleep(time.Until(h.lastCalm.Add(toldWithin)))
	h.awaitEnds()
}

// awaitTold is the first half of oracle 4. It returns the fault's key.
func (a *act) awaitTold(began time.Time) (key string) {
	a.await(toldOnce, fmt.Sprintf("a message about %s on %s", a.op.tells, a.on.Name()), func() error {
		open := a.inbox.open()
		for _, kind := range a.op.tells {
			for _, key = range []string{kind, kind + "/" + a.on.Name()} {
				if _, told := open[key]; told {
					return nil
				}
			}
		}
		return fmt.Errorf("got %v", a.inbox.since(began))
	})
	return key
}

// checkToldOnce is the second half: one message for the fault, and one for its end.
func (a *act) checkToldOnce(began time.Time, key string) {
	a.awaitHealthy()
	a.awaitEnds()
	if _, flaps := a.inbox.open()[key]; flaps || a.op.mayRepeat {
		return
	}
	messages := slices.DeleteFunc(a.inbox.since(began), func(m message) bool { return a.hasOtherCause(m, began) })
	if i := slices.IndexFunc(messages, func(m message) bool { return isLaterFailover(m, messages[0]) }); i >= 0 {
		messages = slices.Delete(messages, i, i+1)
	}
	if len(messages) != 2 || !messages[1].ends() {
		failf(toldOnce, "want one message about %s and one about its end, got %v", key, messages)
	}
}

// isLaterFailover reports whether m tells only of a failover that ended after the first message was sent.
func isLaterFailover(m, first message) bool {
	e := m.Events[0]
	return len(m.Events) == 1 && e.Kind == "primary-changed" && e.Since.After(first.at)
}

// hasOtherCause reports whether a message is about something else that the history has done.
func (a *act) hasOtherCause(m message, began time.Time) bool {
	for _, e := range m.Events {
		// What only the last member in turn has seen is told some 40 s later.
		ofEarlierStep := e.State != notify.Firing && a.beginning(e).endsBefore(began)
		ownCancel := e.Kind == "wait-cancelled" && a.ledger.abandonedSince(began)
		if !ofEarlierStep && !ownCancel {
			return false
		}
	}
	return true
}

// lossAlarms say that commits are lost, and ask a person to choose a history.
var lossAlarms = []string{"archive-diverged", "commits-lost", "data-went-back", "data-set-aside"}

// checkNoFalseLoss requires that no other fault was told as a loss.
func (h *history) checkNoFalseLoss() {
	for _, m := range h.inbox.all() {
		claimsLoss := func(e notify.PayloadEvent) bool {
			return e.State == notify.Firing && slices.Contains(lossAlarms, e.Kind)
		}
		if !h.reverted && slices.ContainsFunc(m.Events, claimsLoss) {
			failf(toldOnce, "no commit was lost, but this was sent: %s", m)
		}
	}
}
