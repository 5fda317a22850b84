package history

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// checkQuiet is oracle 3. A warning is excused only if a fault may have caused it.
func (h *history) checkQuiet() {
	h.noteFailovers()
	for _, m := range h.inbox.all() {
		for _, e := range m.Events {
			seen := h.beginning(e)
			if e.Cause != "" { // planned work may have begun what a later fault keeps up
				seen.to = m.at
			}
			switch {
			case e.Severity == alarm.Info || e.State == notify.Resolved:
			case e.Kind == alarm.RolledBack: // it is planned, but gives up commits
			case h.calendar.troubled(seen):
				h.excuse(warningInFault, e.Key)
			case e.Kind == "limits-inherited" && h.limitsDiffer.Load():
				h.excuse(alarmUp(string(e.Kind)), e.Text)
			default:
				failf(quiet, "%s was seen at %s, without a fault: %s", e.Key, e.Since.Format(time.TimeOnly), m)
			}
		}
	}
	for kind, failures := range h.calendar.errorsByExcuse() {
		if kind == "" {
			failf(quiet, "without a fault, the pooled client got %q", failures)
		}
		h.excuse(kind, failures[0])
	}
}

// beginning returns when a fault began. A member looks for faults every notify.Interval, and gives
// the time in whole seconds. It may learn of a failover much later, when a member that took part returns.
// What has not lasted for its rule's delay when a fault is injected would never have been told without it.
func (h *history) beginning(e notify.PayloadEvent) period {
	var epoch uint64
	if _, err := fmt.Sscanf(e.Key, "primary-changed/%d/", &epoch); err == nil {
		if at, known := h.failovers[epoch]; known {
			return period{at, at.Add(time.Second)}
		}
	}
	lastsUntold := time.Second
	if rule := e.Kind.Definition(); e.State == notify.Firing {
		lastsUntold = max(lastsUntold, min(rule.Delay, alarm.UsualDelay))
	}
	return period{e.Since.Add(-notify.Interval), e.Since.Add(lastsUntold)}
}

// noteFailovers remembers when each epoch began, which agents forget when they restart.
func (h *history) noteFailovers() {
	s, _ := h.status()
	for _, f := range s.Failovers {
		if _, known := h.failovers[f.Epoch]; !known {
			h.failovers[f.Epoch] = f.At
		}
	}
}
