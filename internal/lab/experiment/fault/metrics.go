package fault

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// withoutTimes removes the timings from a cell during which the lab stalled. The counts of lost writes stay valid.
func withoutTimes(cell *result.Cell, stalled time.Duration) {
	for m := range cell.Metrics {
		isTiming := strings.HasSuffix(m, "_ms") && m != "lost_ms"
		if isTiming || strings.HasSuffix(m, "_open") {
			delete(cell.Metrics, m)
		}
	}
	cell.Events = slices.DeleteFunc(cell.Events, func(e result.Event) bool { return e.Kind == result.EventOutage })
	cell.Metrics["lab_stalled_ms"] = experiment.Millis(stalled)
	cell.Why += fmt.Sprintf(" The lab stalled for %.1f s (the machine was overloaded or suspended), so the cell has no timings.", stalled.Seconds())
}

// addMetrics adds the timeline and the metrics that the lab observed itself.
// Times are in ms after the start of the first fault.
func (t *trial) addMetrics(cell *result.Cell) error {
	var windows []window
	for _, s := range t.injections {
		windows = append(windows, window{from: t.load.Collector.Since(s.confirmed), until: t.load.Collector.Since(s.until)})
	}
	seen, err := countAcksInFile(t.env.Dir, cell.History, windows)
	if err != nil {
		return err
	}
	first := t.injections[0]
	t.addEvents(cell, seen)
	maps.Copy(cell.Metrics, t.metrics)
	for name, is := range map[string]bool{
		"not_rejoined":   t.rejoinErr != nil,
		"not_taken_over": t.failoverErr != nil,
		"no_survivors":   t.unrecovered(),
		"not_writable":   t.isDown(),
	} {
		if is {
			cell.Metrics[name] = 1
		}
	}
	if !first.recovered.Detected.IsZero() {
		cell.Metrics["detected_ms"] = experiment.Millis(first.recovered.Detected.Sub(first.began))
	}
	if !first.recovered.Promoted.IsZero() {
		cell.Metrics["promoted_ms"] = experiment.Millis(first.recovered.Promoted.Sub(first.began))
	}
	boundPromotions(cell)
	if !first.rejoined.Done.IsZero() && first.rejoinTimed {
		cell.Metrics["rejoined_ms"] = experiment.Millis(first.rejoined.Done.Sub(first.rejoinBegan))
	}
	if !first.until.IsZero() {
		var during, beside int
		for _, w := range seen {
			during, beside = during+w.outside, beside+w.beside
		}
		cell.Metrics["held_ms"] = experiment.Millis(first.until.Sub(first.began))
		cell.Metrics["acked_during"] = float64(during)
		if t.load.Beside() {
			cell.Metrics["beside_acked_during"] = float64(beside)
		}
	}
	if n := len(t.injections); n > 1 {
		cell.Metrics["faults"] = float64(n)
		for i, s := range t.injections {
			if w := seen[i]; w.firstAck >= 0 {
				v := experiment.Millis(w.firstAck - t.load.Collector.Since(s.began))
				cell.Metrics["first_ack_worst_ms"] = max(cell.Metrics["first_ack_worst_ms"], v)
			}
		}
	}
	if t.env.Spec.Reads > 0 {
		t.load.Reads(cell.Metrics)
	}
	return nil
}

// recoveryMode says who restored service after the first fault.
func (t *trial) recoveryMode() result.RecoveryMode {
	s := t.injections[0]
	neededOperator := s.recovered.Operator || s.rejoined.Operator || t.unrecovered()
	if neededOperator && !t.healsItself() {
		return result.RecoveryManual
	}
	return result.RecoveryAutomatic
}

// describeRecovery returns the cell's sentence on how the setup recovered from the first fault.
func (t *trial) describeRecovery() string {
	s := t.injections[0]
	how := s.recovered.How
	if t.failoverErr != nil {
		how += " (" + t.failoverErr.Error() + ")"
	}
	if t.rejoinErr != nil {
		return how + "; a node did not rejoin: " + t.rejoinErr.Error()
	}
	if t.recoveryErr != nil && t.fault() != setup.HostPower {
		return "recovery failed: " + t.recoveryErr.Error()
	}
	if how == "" && s.rejoined.How == "" {
		return ""
	}
	if !s.rejoined.Done.IsZero() {
		if how != "" {
			how += "; "
		}
		how += s.rejoined.How
	}
	if s.recovered.Operator || s.rejoined.Operator {
		how += " (manual recovery, scripted by the lab; excludes the time to detect the failure)"
	}
	return how
}
