package history

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// toldWithin is how long most faults take to be told, and how long a late duplicate may take.
const toldWithin = alarm.UsualDelay + 2*notify.Interval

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
		a.excuse(messagesNotCounted, key)
		return
	}
	messages := slices.DeleteFunc(a.inbox.since(began), func(m message) bool { return a.hasOtherCause(m, began) })
	if !isFaultAndEnd(withoutWarning(messages, a.op.warnsFirst)) {
		failf(toldOnce, "want one message about %s and one about its end, got %v", key, messages)
	}
}

// withoutWarning leaves out a first message that has only this kind of warning, and the ends of such warnings.
func withoutWarning(messages []message, kind alarm.Kind) []message {
	isOther := func(e notify.PayloadEvent) bool { return e.Kind != kind || e.State != notify.Firing }
	if kind == "" || len(messages) == 0 || slices.ContainsFunc(messages[0].Events, isOther) {
		return messages
	}
	var rest []message
	for _, m := range messages[1:] {
		m.Events = slices.DeleteFunc(slices.Clone(m.Events), func(e notify.PayloadEvent) bool { return e.Kind == kind && e.State == notify.Resolved })
		if len(m.Events) > 0 {
			rest = append(rest, m)
		}
	}
	return rest
}

// isFaultAndEnd leaves out one failover that ended after the first message was sent. That has a
// message of its own, or leads the one that is due at the same time.
func isFaultAndEnd(messages []message) bool {
	rest := slices.Clone(messages)
	for i, m := range messages {
		if e := m.Events[0]; e.Kind == "primary-changed" && e.Since.After(messages[0].at) {
			rest[i].Events = m.Events[1:]
			break
		}
	}
	rest = slices.DeleteFunc(rest, func(m message) bool { return len(m.Events) == 0 })
	return len(rest) == 2 && rest[1].ends()
}

func TestFaultAndEnd(t *testing.T) {
	now := time.Now()
	events := map[string]notify.PayloadEvent{
		"fault":    {State: notify.Firing},
		"end":      {State: notify.Resolved},
		"warning":  {State: notify.Firing, Kind: alarm.DiskSpace},
		"relief":   {State: notify.Resolved, Kind: alarm.DiskSpace},
		"failover": {State: notify.Happened, Kind: "primary-changed", Since: now.Add(time.Minute)},
		"earlier":  {State: notify.Happened, Kind: "primary-changed", Since: now.Add(-time.Minute)},
	}
	for told, want := range map[string]bool{
		"fault end":                   true,
		"fault failover end":          true,
		"fault failover+end":          true,
		"fault failover":              false,
		"fault earlier+end":           false,
		"fault failover+end end":      false,
		"fault failover+fault end":    false,
		"fault failover failover+end": false,

		"warning fault end relief":         true,
		"warning fault end+relief":         true,
		"warning relief":                   false,
		"fault end relief":                 false,
		"fault warning end relief":         false,
		"warning warning fault end relief": false,
	} {
		var messages []message
		for names := range strings.FieldsSeq(told) {
			m := message{at: now}
			for name := range strings.SplitSeq(names, "+") {
				m.Events = append(m.Events, events[name])
			}
			messages = append(messages, m)
		}
		if got := isFaultAndEnd(withoutWarning(messages, alarm.DiskSpace)); got != want {
			t.Errorf("%s: got %t", told, got)
		}
	}
}

// hasOtherCause reports whether a message is about something else that the history has done.
func (a *act) hasOtherCause(m message, began time.Time) bool {
	for _, e := range m.Events {
		// What only the last member in turn has seen is told some 40 s later.
		ofEarlierStep := e.State != notify.Firing && a.beginning(e).endsBefore(began)
		ownCancel := e.Kind == "wait-cancelled" && a.ledger.abandonedSince(began)
		if !ofEarlierStep && !ownCancel && e.Kind != alarm.RolledBack {
			return false
		}
	}
	a.excuse(unrelatedMessage, m.Title)
	return true
}
