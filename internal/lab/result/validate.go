package result

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// ValidationError locates an impossible value in a run.
type ValidationError struct {
	Path    string // "" when not read from a file
	Where   string // such as "cells[3].metrics.lost (pg-any1 power-off)"
	Problem string // a predicate: "is -4: a count cannot be negative"
}

func (e *ValidationError) Error() string {
	return fmt.Sprintf("%s: %s %s", nameOr(e.Path), e.Where, e.Problem)
}

// Outcomes of a range of ids.
const (
	OutcomeAcked          = "acked"
	OutcomeRefused        = "refused"
	OutcomeUnknown        = "unknown"
	OutcomeNeverAttempted = "never-attempted"
)

// Validate returns a *ValidationError for the first impossible value in the run,
// such as an unknown verdict, a negative count or NaN.
func Validate(run *Run) error {
	if run.Schema != Schema {
		return invalid("schema", "is %d, this holdfast writes %d", run.Schema, Schema)
	}
	for _, t := range []struct{ name, value string }{{"started", run.Started}, {"finished", run.Finished}} {
		if t.value == "" {
			continue
		}
		if _, err := time.Parse(time.RFC3339Nano, t.value); err != nil {
			return invalid(t.name, "is %q: expected an RFC 3339 time such as 2026-01-31T12:00:00Z", t.value)
		}
	}
	for i := range run.Cells {
		if err := validateCell(&run.Cells[i]); err != nil {
			c := &run.Cells[i]
			err.Where = fmt.Sprintf("cells[%d]%s (%s)", i, err.Where, strings.TrimSpace(c.Setup+" "+c.Experiment))
			return err
		}
	}
	if c := run.Cost; c != nil && notAmount(c.Amount) {
		return invalid("cost.amount", "is %v: expected a non-negative amount", c.Amount)
	}
	for i, n := range run.Noise {
		if notAmount(n.HalfWidth) {
			return invalid(fmt.Sprintf("noise[%d].half_width", i), "is %v: expected a non-negative fraction", n.HalfWidth)
		}
	}
	for i, c := range run.Comparisons {
		if notAmount(c.Ratio) || notAmount(c.Lo) || notFinite(c.Hi) {
			return invalid(fmt.Sprintf("comparisons[%d]", i), "is %v (%v to %v): expected finite, non-negative ratios", c.Ratio, c.Lo, c.Hi)
		}
		if c.Lo > c.Hi {
			return invalid(fmt.Sprintf("comparisons[%d]", i), "has an interval from %v to %v, which is reversed", c.Lo, c.Hi)
		}
	}
	for i := range run.Summary {
		s := &run.Summary[i]
		where := fmt.Sprintf("summary[%d]", i)
		if s.Cells < 0 {
			return invalid(where+".cells", "is %d: a count cannot be negative", s.Cells)
		}
		if err := cmp.Or(validateVerdict(s.Verdict), validateMetrics(s.Metrics), validateParams(s.Params)); err != nil {
			err.Where = where + err.Where
			return err
		}
	}
	return nil
}

func validateCell(c *Cell) *ValidationError {
	if c.Experiment == "" {
		return invalid(".experiment", "is empty")
	}
	if c.Repetition < 0 {
		return invalid(".repetition", "is %d: a count cannot be negative", c.Repetition)
	}
	if notAmount(c.StartedS) {
		return invalid(".started_s", "is %v: expected a non-negative number of seconds", c.StartedS)
	}
	if p := c.Promise; p != nil {
		if p.Lose != LoseNothing && p.Lose != LoseMillis && p.Lose != LoseUnbounded {
			return invalid(".promise.lose", "is %q: expected one of %s, %s, %s", p.Lose, LoseNothing, LoseMillis, LoseUnbounded)
		}
		if notAmount(p.Ms) {
			return invalid(".promise.ms", "is %v: expected a non-negative number of milliseconds", p.Ms)
		}
	}
	switch c.Evidence {
	case "", EvidenceProcessKill, EvidenceSimulatedDisk, EvidenceVM, EvidencePower:
	default:
		return invalid(".evidence", "is %q, which is not a known evidence level", c.Evidence)
	}
	return cmp.Or(validateVerdict(c.Verdict), validateMetrics(c.Metrics), validateParams(c.Params),
		validateSeries(c.Series), validateDisk(c.DiskSeries), validateIDs(c.IDs), validateEvents(c.Events))
}

func validateVerdict(v string) *ValidationError {
	switch v {
	case Held, Broken, Unknown, Invalid:
		return nil
	}
	return invalid(".verdict", "is %q: expected one of %s, %s, %s, %s", v, Held, Broken, Unknown, Invalid)
}

// countMetrics cannot be negative.
var countMetrics = []string{"acked", "refused", "unknown", "lost", "recovered", "ghost", "phantom", "duplicated", "failed",
	"requests", "bucket_bytes", "disk_bytes"}

func validateMetrics(metrics map[string]float64) *ValidationError {
	for _, name := range sortedKeys(metrics) {
		v := metrics[name]
		where := ".metrics." + name
		isPerformance := strings.HasPrefix(name, "latency_") || name == "tps"
		switch {
		case name == "":
			return invalid(".metrics", "has a metric without a name")
		case notFinite(v):
			return invalid(where, "is %v: omit a metric that was not measured", v)
		case v < 0 && slices.Contains(countMetrics, name):
			return invalid(where, "is %v: a count cannot be negative", v)
		case v < 0 && isPerformance:
			return invalid(where, "is %v: it cannot be negative", v)
		}
	}
	return nil
}

func validateParams(params map[string]any) *ValidationError {
	for _, name := range sortedKeys(params) {
		if err := validateParam(params[name]); err != nil {
			err.Where = ".params." + name + err.Where
			return err
		}
	}
	return nil
}

// validateParam accepts only values that survive a round trip through JSON.
func validateParam(value any) *ValidationError {
	switch v := value.(type) {
	case nil, bool, string, int, int8, int16, int32, int64, uint, uint8, uint16, uint32, uint64:
		return nil
	case float64:
		if notFinite(v) {
			return invalid("", "is %v, which is not a number", v)
		}
	case float32:
		return validateParam(float64(v))
	case []any:
		for i, e := range v {
			if err := validateParam(e); err != nil {
				err.Where = fmt.Sprintf("[%d]%s", i, err.Where)
				return err
			}
		}
	case []string:
	case map[string]any:
		return validateParams(v)
	default:
		return invalid("", "is a Go %T: expected a string, a number, true, false or a list of those", value)
	}
	return nil
}

func validateSeries(series []Second) *ValidationError {
	for i, s := range series {
		where := fmt.Sprintf(".series[%d]", i)
		if notFinite(s.T) {
			return invalid(where+".t_s", "is %v, which is not a time", s.T)
		}
		if s.Acked < 0 || s.Refused < 0 || s.Unknown < 0 {
			return invalid(where, "has %d acked, %d refused, %d unknown: a count cannot be negative", s.Acked, s.Refused, s.Unknown)
		}
	}
	return nil
}

func validateDisk(series []DiskSecond) *ValidationError {
	for i, s := range series {
		where := fmt.Sprintf(".disk_series[%d]", i)
		if notFinite(s.T) {
			return invalid(where+".t_s", "is %v, which is not a time", s.T)
		}
		for _, v := range []float64{s.Ops, s.Flushes, s.Bytes} {
			if notAmount(v) {
				return invalid(where, "has a rate of %v: a count cannot be negative", v)
			}
		}
	}
	return nil
}

func validateIDs(ids []IDRange) *ValidationError {
	for i, r := range ids {
		where := fmt.Sprintf(".ids[%d]", i)
		if r.From > r.To {
			return invalid(where, "goes from %d to %d, which is reversed", r.From, r.To)
		}
		switch r.Outcome {
		case OutcomeAcked, OutcomeRefused, OutcomeUnknown, OutcomeNeverAttempted:
		default:
			return invalid(where+".outcome", "is %q: expected one of acked, refused, unknown, never-attempted", r.Outcome)
		}
	}
	return nil
}

func validateEvents(events []Event) *ValidationError {
	for i, e := range events {
		if notFinite(e.AtMs) || notFinite(e.UntilMs) {
			return invalid(fmt.Sprintf(".events[%d]", i), "is at %v until %v, which is not a time", e.AtMs, e.UntilMs)
		}
	}
	return nil
}

func notFinite(v float64) bool { return math.IsNaN(v) || math.IsInf(v, 0) }

// notAmount reports whether v is negative or not finite.
func notAmount(v float64) bool { return notFinite(v) || v < 0 }

func invalid(where, format string, args ...any) *ValidationError {
	return &ValidationError{Where: where, Problem: fmt.Sprintf(format, args...)}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
