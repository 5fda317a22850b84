package result

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// Stalled reports whether the lab stalled during the cell. Its counts are then valid, but its times are not.
func (c *Cell) Stalled() bool {
	_, stalled := c.Metrics["lab_stalled_ms"]
	return stalled
}

// Stopped reports whether writes never resumed after a fault, or stopped again.
// It is meaningful only for a usable fault cell.
func (c *Cell) Stopped() bool {
	if c.Metrics["not_writable"] > 0 {
		return true
	}
	_, timed := c.Metrics["first_ack_ms"]
	// A stalled cell has no times, but it may have the event.
	return !timed && !slices.ContainsFunc(c.Events, func(e Event) bool { return e.Kind == EventFirstAck })
}

// Outage returns the time without an acknowledged write after the fault, in ms. With several
// faults in one load, it is the worst. If open is set, the outage did not end by itself
// and ms is a lower bound. ok is false if it was not timed.
func (c *Cell) Outage() (ms float64, open, ok bool) {
	if c.Stalled() {
		return 0, false, false
	}
	// Without a failover, the outage ended only because the lab ended the fault.
	held, lasted := c.Metrics["held_ms"]
	endedByLab := lasted && c.Metrics["not_taken_over"] > 0 && c.Metrics["again_ms"] >= held
	open = c.Stopped() || c.Metrics["outage_open"] > 0 || endedByLab
	ms, ok = c.Metrics["outage_ms"]
	if !ok {
		ms, ok = c.outageFromGaps()
	}
	return max(ms, c.Metrics["first_ack_worst_ms"]), open, ok
}

// outageFromGaps estimates the outage of an old run that has no outage_ms. The longest gap
// may have begun before the fault, so the time since the first event is subtracted.
func (c *Cell) outageFromGaps() (ms float64, ok bool) {
	gap, okGap := c.Metrics["longest_gap_ms"]
	first, okFirst := c.Metrics["first_ack_ms"]
	return max(gap-c.leadTime(), first, 0), okGap || okFirst
}

// shortOutage is the longest gap between two writes, in ms, that occurs without any fault.
const shortOutage = 100

// LateOutage reports whether a write succeeded before the outage began.
// first_ack_ms is then not the time at which writes resumed.
func (c *Cell) LateOutage() bool {
	ms, _, ok := c.Outage()
	first, timed := c.Metrics["first_ack_ms"]
	return ok && timed && ms-max(first, c.Metrics["first_ack_worst_ms"]) >= shortOutage
}

// Nemesis is the experiment that injects a series of faults. Its outage counts from the end of the last one.
const Nemesis = "nemesis"

// UnderFaults describes a nemesis cell while its faults lasted: the longest time without an
// acknowledged write, in ms, and the share of seconds without one. ok is false for other
// cells, and if the cell was not timed.
func (c *Cell) UnderFaults() (ms, idleShare float64, ok bool) {
	ms, ok = c.Metrics["longest_gap_ms"]
	if c.Experiment != Nemesis || c.Stalled() || !ok {
		return 0, 0, false
	}
	var n, idle float64
	for _, s := range c.Series {
		if s.T >= 0 {
			break
		}
		n++
		if s.Acked == 0 {
			idle++
		}
	}
	return ms, idle / max(n, 1), true
}

// OutageText describes the cell's outage: "no writes for 1.2 s".
func (c *Cell) OutageText() string {
	text := c.outageText()
	outage, _, _ := c.Outage()
	if total, open, ok := c.Downtime(); ok && !open && total-outage >= shortOutage {
		text = fmt.Sprintf("no writes for %s, of which %s came after the fault", Duration(total), Duration(outage))
	}
	if ms, idleShare, ok := c.UnderFaults(); ok && text != "" {
		text = fmt.Sprintf("during the faults, no writes for up to %s, and in %.0f%% of the seconds; after the last fault, %s",
			Duration(ms), 100*idleShare, text)
	}
	return text
}

func (c *Cell) outageText() string {
	ms, open, ok := c.Outage()
	switch {
	case c.Stopped() && ok:
		return "writes did not resume within " + Duration(ms)
	case c.Stopped():
		return "writes did not resume"
	case c.Stalled():
		return "not timed because the lab stalled for " + Duration(c.Metrics["lab_stalled_ms"])
	case !ok:
		return ""
	case open:
		return "no writes for at least " + Duration(ms)
	}
	return "no writes for " + Duration(ms)
}

// Caveats lists the recovery failures and stalls of a usable fault cell, whatever its verdict. It may be "".
func (c *Cell) Caveats() string {
	var parts []string
	if c.Metrics["no_survivors"] > 0 {
		parts = append(parts, "no server was readable")
	}
	if c.Metrics["not_taken_over"] > 0 {
		parts = append(parts, "no failover happened before the timeout")
	}
	if c.Stopped() || c.Stalled() {
		parts = append(parts, c.OutageText())
	}
	if c.Metrics["not_rejoined"] > 0 {
		parts = append(parts, "a node did not rejoin")
	}
	return strings.Join(parts, "; ")
}

// Times is the spread of a duration over a group's cells. Some values may be lower bounds.
type Times struct {
	Spread
	open float64 // the shortest duration that had not ended, or +Inf
}

// Text formats v, with ≥ if it may be a lower bound.
func (t Times) Text(v float64, format func(float64) string) string {
	if v >= t.open {
		return "≥ " + format(v)
	}
	return format(v)
}

func timesOf(cells []*Cell, of func(*Cell) (ms float64, open, ok bool)) (t Times, ok bool) {
	var all []float64
	t.open = math.Inf(1)
	for _, c := range cells {
		ms, open, ok := of(c)
		if !ok {
			continue
		}
		all = append(all, ms)
		if open {
			t.open = min(t.open, ms)
		}
	}
	t.Spread, ok = SpreadOf(all)
	return t, ok
}

// Outages are the outages of the group's usable cells.
func (g *Group) Outages() (Times, bool) { return timesOf(g.Usable(), (*Cell).Outage) }

// LongestGaps returns the longest times between two acknowledged writes. They may begin before the fault.
func (g *Group) LongestGaps() (Times, bool) {
	return timesOf(g.Usable(), func(c *Cell) (ms float64, open, ok bool) {
		ms, ok = c.Metrics["longest_gap_ms"]
		neverResumed := !c.Stalled() && c.Stopped()
		return ms, c.Metrics["longest_gap_open"] > 0 || neverResumed, ok
	})
}

// Stopped reports whether writes did not resume in some usable cell of a fault group.
func (g *Group) Stopped() bool { return g.IsFault() && g.count((*Cell).Stopped) > 0 }

// inOf formats n as a share of the usable cells: "in 2 of 3".
func (g *Group) inOf(n int) string { return fmt.Sprintf("in %d of %d", n, len(g.Usable())) }
