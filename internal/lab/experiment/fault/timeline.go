package fault

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// timelineEvent is an entry of the cell's timeline. until is zero if it has no duration.
type timelineEvent struct {
	what        string
	from, until time.Time
	kind        result.EventKind // EventFirstAck takes its time from the history
	faultNumber int
}

// addEvent adds an event to the timeline, unless from is zero.
func (t *trial) addEvent(what string, from, until time.Time) {
	if !from.IsZero() {
		t.events = append(t.events, timelineEvent{what: what, from: from, until: until, faultNumber: len(t.injections)})
	}
}

// addPromotion adds a promotion to the timeline, unless at is zero.
func (t *trial) addPromotion(at time.Time) {
	if !at.IsZero() {
		t.events = append(t.events, timelineEvent{what: "a standby was promoted", kind: result.EventPromoted, from: at, faultNumber: len(t.injections)})
	}
}

// addRecovery adds a recovery's events to the timeline, and its metrics if it follows the first fault.
func (t *trial) addRecovery(rec setup.Recovery) {
	for _, e := range rec.Events {
		if !e.At.IsZero() {
			t.events = append(t.events, timelineEvent{what: e.What, kind: e.Kind, from: e.At, until: e.Until, faultNumber: len(t.injections)})
		}
	}
	if len(t.injections) == 1 {
		maps.Copy(t.metrics, rec.Metrics)
	}
}

// addEvents copies the timeline into the cell, in ms after the start of the first fault.
func (t *trial) addEvents(cell *result.Cell, seen []windowAcks) {
	zero := t.injections[0].began
	for _, s := range t.events {
		e := result.Event{What: s.what, Kind: s.kind}
		switch {
		case s.kind == result.EventFirstAck && s.faultNumber == 1:
			v, ok := cell.Metrics["first_ack_ms"]
			if !ok {
				continue
			}
			e.AtMs = v
		case s.kind == result.EventFirstAck:
			at := seen[s.faultNumber-1].firstAck
			if at < 0 {
				continue
			}
			e.AtMs = experiment.Millis(at - t.load.Collector.Since(zero))
		default:
			if s.from.Equal(t.injections[s.faultNumber-1].began) {
				e.Kind = result.EventFault
			}
			e.AtMs = experiment.Millis(s.from.Sub(zero))
			if !s.until.IsZero() {
				e.UntilMs = experiment.Millis(s.until.Sub(zero))
			}
		}
		if s.faultNumber > 1 {
			e.Fault = s.faultNumber
			e.What += fmt.Sprintf(" (fault %d)", s.faultNumber)
		}
		cell.Events = append(cell.Events, e)
	}
	if again, ended := cell.Metrics["again_ms"]; ended && cell.LateOutage() {
		cell.Events = append(cell.Events, result.Event{
			AtMs: again - cell.Metrics["outage_ms"], UntilMs: again, Kind: result.EventOutage, What: "no write is acknowledged",
		})
	}
}

// boundPromotions corrects promotions that the lab saw late, because a provider's
// power-off call can return long after the failover. With the old primary off, only
// the new one can have acknowledged the first write.
func boundPromotions(cell *result.Cell) {
	if cell.Fault != setup.HostPower.Kind() && cell.Fault != setup.HostLost.Kind() {
		return
	}
	for i, e := range cell.Events {
		ack := slices.IndexFunc(cell.Events, func(a result.Event) bool { return a.Kind == result.EventFirstAck && a.Fault == e.Fault })
		afterFirstAck := ack >= 0 && e.AtMs > cell.Events[ack].AtMs
		if e.Kind != result.EventPromoted || !afterFirstAck {
			continue
		}
		cell.Events[i].AtMs = cell.Events[ack].AtMs
		if e.Fault == 0 {
			cell.Metrics["promoted_ms"] = cell.Events[ack].AtMs
		}
	}
}
