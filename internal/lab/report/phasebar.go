package report

import (
	"cmp"
	"fmt"
	"html/template"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// phaseMark is the end of one phase of a recovery, in ms after the fault began.
type phaseMark struct {
	name, class string
	ms          float64
}

// phaseBar is the timeline of one fault.
type phaseBar struct {
	Label string
	Track template.HTML
	Line  string

	marks  []phaseMark
	never  bool    // writes did not resume
	outage float64 // that began after a first write had got through, in ms; else 0
}

// phaseNames are the phases in the order of the legend.
func phaseNames() []phaseMark {
	return []phaseMark{
		{"cut", "f0", 0}, {"detected", "f1", 0}, {"fault over", "f2", 0}, {"promoted", "f3", 0},
		{"first acknowledged write", "f4", 0}, {"sustained", "f5", 0},
	}
}

// phaseFirstAck is the number of the phase that ends with a write.
const phaseFirstAck = 4

func namedPhase(i int, ms float64) phaseMark {
	m := phaseNames()[i]
	m.ms = ms
	return m
}

// phaseBars returns a timeline for each fault of a cell, or none if the cell is unusable or the lab stalled.
func phaseBars(c *result.Cell) []phaseBar {
	if judged := c.Verdict == result.Held || c.Verdict == result.Broken; !judged || c.Stalled() {
		return nil
	}
	first := phaseBar{marks: firstMarks(c), never: c.Stopped()}
	if c.LateOutage() {
		first.outage, _, _ = c.Outage()
	}
	bars := []phaseBar{first}
	for n := 2; n <= 1000; n++ {
		bar, ok := laterBar(c, n)
		if !ok {
			break
		}
		bars = append(bars, bar)
	}
	out := bars[:0]
	for _, b := range bars {
		if len(b.marks) == 0 && len(bars) == 1 {
			continue // nothing of its course was measured
		}
		slices.SortStableFunc(b.marks, func(x, y phaseMark) int { return cmp.Compare(x.ms, y.ms) })
		b.Line = phaseLine(b)
		out = append(out, b)
	}
	return out
}

// firstMarks come from the metrics, which are those of the first fault.
func firstMarks(c *result.Cell) []phaseMark {
	var marks []phaseMark
	if e, ok := firstFaultEvent(c); ok && e.UntilMs > e.AtMs && c.Metrics["held_ms"] == 0 {
		marks = append(marks, namedPhase(0, e.UntilMs))
	}
	late := c.LateOutage()
	for i, metric := range []string{"", "detected_ms", "held_ms", "promoted_ms", "first_ack_ms", "sustained_ms"} {
		if late && i >= phaseFirstAck {
			break // they say nothing of an outage that came later
		}
		if v, ok := c.Metrics[metric]; ok && metric != "" && v >= 0 {
			marks = append(marks, namedPhase(i, v))
		}
	}
	if v, ok := c.Metrics["again_ms"]; late && ok {
		again := namedPhase(phaseFirstAck, v)
		again.name = "writes resumed"
		marks = append(marks, again)
	}
	return marks
}

// firstFaultEvent returns the event at time 0.
func firstFaultEvent(c *result.Cell) (result.Event, bool) {
	for _, e := range c.Events {
		if e.AtMs == 0 {
			return e, true
		}
	}
	return result.Event{}, false
}

// laterBar builds the timeline of a cell's nth fault from its events.
func laterBar(c *result.Cell, n int) (phaseBar, bool) {
	i := slices.IndexFunc(c.Events, func(e result.Event) bool { return e.Kind == result.EventFault && e.Fault == n })
	if i < 0 {
		return phaseBar{}, false
	}
	zero := c.Events[i].AtMs
	bar := phaseBar{never: true}
	if until := c.Events[i].UntilMs; until > zero {
		bar.marks = append(bar.marks, namedPhase(0, until-zero))
	}
	for _, e := range c.Events {
		switch {
		case e.Fault != n:
		case e.Kind == result.EventPromoted:
			bar.marks = append(bar.marks, namedPhase(3, e.AtMs-zero))
		case e.Kind == result.EventFirstAck:
			bar.marks, bar.never = append(bar.marks, namedPhase(4, e.AtMs-zero)), false
		}
	}
	return bar, true
}

func phaseLine(b phaseBar) string {
	var parts []string
	for _, m := range b.marks {
		parts = append(parts, m.name+" "+result.Duration(m.ms))
	}
	if b.never {
		parts = append(parts, "writes did not resume")
	}
	line := strings.Join(parts, " → ")
	if b.outage > 0 {
		line += "; no writes for " + result.Duration(b.outage)
	}
	return glued(strings.TrimPrefix(line, "; "))
}

// phaseScale is what the bars of one group share.
func phaseScale(bars []phaseBar) scale {
	top := 0.0
	for _, b := range bars {
		for _, m := range b.marks {
			top = max(top, m.ms)
		}
	}
	return scale{hi: max(top*1.04, 1)}
}

// draw fills the bar: each phase from the mark before it to its own.
func (b *phaseBar) draw(s scale, height int) {
	var out strings.Builder
	// The line beside it says the same in words.
	fmt.Fprintf(&out, `<svg class="dots phase" width="100%%" height="%d" aria-hidden="true">`, height)
	from := 0.0
	for _, m := range b.marks {
		x0, x1 := s.at(from), s.at(m.ms)
		if x1 > x0 {
			fmt.Fprintf(&out, `<rect class="%s" x="%s%%" width="%s%%" height="%d"/>`, m.class, num(100*x0), num(max(0.3, 100*(x1-x0))), height)
		}
		from = max(from, m.ms)
	}
	if b.never {
		fmt.Fprintf(&out, `<rect class="never" x="%s%%" width="%s%%" height="%d"/>`, num(100*s.at(from)), num(100*(1-s.at(from))), height)
	}
	out.WriteString(`</svg>`)
	b.Track = svg(out.String())
}

// faultTimelines shows a group's faults, from the quickest recovery to the slowest.
type faultTimelines struct {
	Caption  string
	Rows     []phaseBar
	Axis     template.HTML
	Extremes []string // the text form shows only the quickest and the slowest
}

// maxTimelines limits the timelines of one group.
const maxTimelines = 10

func newFaultTimelines(g *result.Group) (*faultTimelines, scale) {
	var all []phaseBar
	for _, c := range g.Cells {
		bars := phaseBars(c)
		for i, b := range bars {
			b.Label = fmt.Sprintf("repetition %d", c.Repetition)
			if len(bars) > 1 {
				b.Label = fmt.Sprintf("%d, fault %d", c.Repetition, i+1)
			}
			all = append(all, b)
		}
	}
	s := phaseScale(all)
	if len(all) == 0 {
		return nil, s
	}
	slices.SortStableFunc(all, func(a, b phaseBar) int { return cmp.Compare(a.end(), b.end()) })
	f := &faultTimelines{Caption: "Timeline of each fault, from the fastest recovery to the slowest."}
	if n := len(all); n > maxTimelines {
		f.Caption = fmt.Sprintf("Timelines of %d of the %d faults, sampled evenly from the fastest recovery to the slowest.", maxTimelines, n)
		var some []phaseBar
		for i := range maxTimelines {
			some = append(some, all[i*(n-1)/(maxTimelines-1)])
		}
		all = some
	}
	for i := range all {
		all[i].draw(s, 16)
	}
	first, last := all[0], all[len(all)-1]
	f.Rows, f.Extremes = all, []string{"quickest: " + first.Line, "slowest: " + last.Line}
	if first.Label == last.Label {
		f.Extremes = []string{first.Line}
	}
	var axis strings.Builder
	axis.WriteString(`<svg class="dots" width="100%" height="18" aria-hidden="true">`)
	for _, t := range niceTicks(0, s.hi/1000, 4) {
		fmt.Fprintf(&axis, `<text class="tx" x="%s%%" y="13">%s s</text>`, num(100*s.at(t*1000)), tickText(t))
	}
	axis.WriteString(`</svg>`)
	f.Axis = svg(axis.String())
	return f, s
}

// end returns the time at which writes resumed, for sorting. It is huge if they did not.
func (b *phaseBar) end() float64 {
	if b.never {
		return 1e18
	}
	for _, m := range b.marks {
		if m.class == "f4" {
			return m.ms
		}
	}
	if b.outage > 0 {
		return b.outage // when it ended was not measured
	}
	return 1e18
}

// phaseLegend explains the phases that occur. Each is named after the event that ends it.
func phaseLegend(groups []faultGroup) []legendEntry {
	seen := map[string]bool{}
	never := false
	for _, g := range groups {
		if g.Timelines == nil {
			continue
		}
		for _, b := range g.Timelines.Rows {
			never = never || b.never
			for _, m := range b.marks {
				seen[m.class] = true
			}
		}
	}
	text := map[string]string{"f0": "until the cut was complete", "f1": "until it was detected", "f2": "until the fault was over",
		"f3": "until a standby was promoted", "f4": "until a write was acknowledged again", "f5": "until throughput recovered"}
	var out []legendEntry
	for _, p := range phaseNames() {
		if seen[p.class] {
			out = append(out, colourKey(p.class, text[p.class]))
		}
	}
	if never {
		out = append(out, colourKey("never", "writes did not resume"))
	}
	return out
}
