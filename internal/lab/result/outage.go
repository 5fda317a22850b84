package result

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// Stalled says that the lab itself stood still during the cell: what was counted
// holds, and nothing that was timed does.
func (c *Cell) Stalled() bool {
	_, stalled := c.Metrics["lab_stalled_ms"]
	return stalled
}

// Stopped says of a judged fault that the setup was not seen to write again, or
// took no writes in the end.
func (c *Cell) Stopped() bool {
	if c.Metrics["not_writable"] > 0 {
		return true
	}
	_, timed := c.Metrics["first_ack_ms"]
	// One that has no times may have the event all the same.
	return !timed && !slices.ContainsFunc(c.Events, func(e Event) bool { return e.Kind == EventFirstAck })
}

// Outage is for how long, in ms, nothing was acknowledged from the fault on; of
// several in one load it is that of the worst. Where open is set it had not ended
// by itself when the load did: it is a lower bound. ok is false where it was not timed.
func (c *Cell) Outage() (ms float64, open, ok bool) {
	if c.Stalled() {
		return 0, false, false
	}
	// Where nobody took over it was the lab that ended the fault, and the outage with it.
	held, lasted := c.Metrics["held_ms"]
	ended := lasted && c.Metrics["not_taken_over"] > 0 && c.Metrics["again_ms"] >= held
	open = c.Stopped() || c.Metrics["outage_open"] > 0 || ended
	if ms, ok = c.Metrics["outage_ms"]; !ok {
		ms, ok = c.outageFromGaps()
	}
	return max(ms, c.Metrics["first_ack_worst_ms"]), open, ok
}

// outageFromGaps is the outage of a run from before it was measured. The longest
// gap may have begun before the fault, when standbys were cut off, say: by how
// much at most the events tell.
func (c *Cell) outageFromGaps() (ms float64, ok bool) {
	gap, okGap := c.Metrics["longest_gap_ms"]
	first, okFirst := c.Metrics["first_ack_ms"]
	return max(gap-c.leadTime(), first, 0), okGap || okFirst
}

// shortOutage is what comes by chance, in ms: between two writes of a load that
// nothing holds up.
const shortOutage = 100

// LateOutage says that a write got through before the setup stopped: when that
// one was acknowledged is not when the setup wrote again.
func (c *Cell) LateOutage() bool {
	ms, _, ok := c.Outage()
	first, timed := c.Metrics["first_ack_ms"]
	return ok && timed && ms-max(first, c.Metrics["first_ack_worst_ms"]) >= shortOutage
}

// Nemesis is the name of the experiment in which one fault comes after another; an
// outage counts from the moment when the last is over.
const Nemesis = "nemesis"

// UnderFaults is, of a storm of faults, the longest time without an acknowledged
// write, in ms, and the share of its seconds that had none. ok is false for other
// cells, and where it was not timed.
func (c *Cell) UnderFaults() (ms, silent float64, ok bool) {
	ms, ok = c.Metrics["longest_gap_ms"]
	if c.Experiment != Nemesis || c.Stalled() || !ok {
		return 0, 0, false
	}
	var n, none float64
	for _, s := range c.Series {
		if s.T >= 0 {
			break
		}
		if n++; s.Acked == 0 {
			none++
		}
	}
	return ms, none / max(n, 1), true
}

// OutageText says in a few words for how long nothing was acknowledged.
func (c *Cell) OutageText() string {
	text := c.outageText()
	outage, _, _ := c.Outage()
	if total, open, ok := c.Downtime(); ok && !open && total-outage >= shortOutage {
		text = fmt.Sprintf("no writes for %s, of which %s came after the fault", Duration(total), Duration(outage))
	}
	if ms, silent, ok := c.UnderFaults(); ok && text != "" {
		text = fmt.Sprintf("during the faults, no writes for up to %s, and in %.0f%% of the seconds; after the last fault, %s", Duration(ms), 100*silent, text)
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

// Caveats are what a reader must know of a judged fault, whatever its
// verdict, "" if there is nothing.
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

// Times are a time over the cells of a group, where some are lower bounds.
type Times struct {
	Spread
	open float64 // the shortest that had not ended, +Inf where all had
}

// Text writes a figure of the times, with ≥ where it may be a lower bound.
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
		if all = append(all, ms); open {
			t.open = min(t.open, ms)
		}
	}
	t.Spread, ok = SpreadOf(all)
	return t, ok
}

// Outages are the outages of the group's usable cells.
func (g *Group) Outages() (Times, bool) { return timesOf(g.Usable(), (*Cell).Outage) }

// LongestGaps are the longest times between two acknowledged writes, what held
// writes up before the fault included.
func (g *Group) LongestGaps() (Times, bool) {
	return timesOf(g.Usable(), func(c *Cell) (ms float64, open, ok bool) {
		ms, ok = c.Metrics["longest_gap_ms"]
		return ms, c.Metrics["longest_gap_open"] > 0 || !c.Stalled() && c.Stopped(), ok
	})
}

// Stopped says whether any judged cell of the group was not seen to write again.
func (g *Group) Stopped() bool { return g.IsFault() && g.count((*Cell).Stopped) > 0 }

// inOf is "in 2 of 3" judged cells.
func (g *Group) inOf(n int) string { return fmt.Sprintf("in %d of %d", n, len(g.Usable())) }
