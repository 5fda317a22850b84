package report

import (
	"cmp"
	"fmt"
	"html/template"
	"math"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// laneChart has one lane per setup over a shared x axis.
type laneChart struct {
	Lanes []dotRow
	Axis  template.HTML
	Top   string // the value at the top of each lane
}

const laneHeight = 44

func (h *headline) drawCharts() {
	h.LatencyChart, h.WritesChart = h.latencyChart(func(int) float64 { return 0 }), h.writesChart()
}

// latencyChart draws the table's commit latencies as bars, or returns nil.
// It outlines a row's published latency below its bar, if that is not 0.
func (h *headline) latencyChart(publishedMs func(row int) float64) *laneChart {
	const metric = "latency_mean_ms"
	var axis scale
	var rows []int
	for i, r := range h.Rows {
		if r.commit != nil && len(r.commit.Values(metric)) > 0 {
			rows, axis.hi = append(rows, i), max(axis.hi, 1.05*max(slices.Max(r.commit.Values(metric)), publishedMs(i)))
		}
	}
	if axis.hi <= 0 {
		return nil
	}
	chart := &laneChart{Axis: dotAxis(axis, niceTicks(0, axis.hi, 6))}
	for _, i := range rows {
		r, height, outline := h.Rows[i], 32, ""
		if ms := publishedMs(i); ms > 0 {
			height, outline = 20, fmt.Sprintf(`<rect class="whisk" fill="none" width="%s%%" y="30" height="8"/>`, num(100*axis.at(ms)))
		}
		s, _ := r.commit.Spread(metric)
		bar := fmt.Sprintf(`<rect class="area" width="%s%%" y="6" height="%d"/><line class="whisk" x1="%s%%" x2="%s%%" y1="%[5]d" y2="%[5]d"/>`,
			num(100*axis.at(s.Median)), height, num(100*axis.at(s.Min)), num(100*axis.at(s.Max)), 6+height/2)
		chart.Lanes = append(chart.Lanes, dotRow{Label: r.Label, Mark: r.Mark, Value: r.Latency, Track: lane(bar + outline)})
	}
	return chart
}

func lane(content string) template.HTML {
	return svg(fmt.Sprintf(`<svg class="dots" width="100%%" height="%d" aria-hidden="true">%s</svg>`, laneHeight, content))
}

// rateStep is a constant write rate between two times, in seconds after the fault.
type rateStep struct{ from, to, rate float64 }

// writeTimeline is one cell's write rate and the interval in which it was down.
type writeTimeline struct {
	steps    []rateStep
	down, up float64
}

// The chart shows at most this many seconds before the fault and after the recovery.
const secondsBefore, secondsAfter = 5, 10

// newWriteTimeline spreads each second's writes over the part of it that was not
// downtime. Whole seconds would show a sub-second outage as a mere dip.
func newWriteTimeline(c *result.Cell) writeTimeline {
	downtime, _, _ := c.Downtime()
	outage, _, _ := c.Outage()
	end := max(c.Metrics["again_ms"], outage)
	t := writeTimeline{down: (end - downtime) / 1000, up: end / 1000}
	for _, s := range c.Series[1 : len(c.Series)-1] { // the first and last seconds are partial
		if outside := s.T < -secondsBefore || s.T > t.up+secondsAfter; s.Acked == 0 || outside || !drawable(s.T) {
			continue
		}
		before, after := clamp(t.down-s.T), clamp(s.T+1-t.up)
		if before+after == 0 { // the downtime belongs to another fault of this load
			before = 1
		}
		rate := float64(s.Acked) / (before + after)
		if before > 0 {
			t.steps = append(t.steps, rateStep{s.T, s.T + before, rate})
		}
		if after > 0 {
			t.steps = append(t.steps, rateStep{s.T + 1 - after, s.T + 1, rate})
		}
	}
	return t
}

// medianCell returns the drawable cell with the median downtime, the slower of two, or nil.
func medianCell(g *result.Group) *result.Cell {
	if g == nil {
		return nil
	}
	cells := slices.DeleteFunc(g.Usable(), func(c *result.Cell) bool {
		_, _, timed := c.Downtime()
		return !timed || len(c.Series) < 3
	})
	if len(cells) == 0 {
		return nil
	}
	slices.SortStableFunc(cells, func(a, b *result.Cell) int {
		x, _, _ := a.Downtime()
		y, _, _ := b.Downtime()
		return cmp.Compare(x, y)
	})
	return cells[len(cells)/2]
}

// writesChart draws acknowledged writes over time through the fault, or returns nil.
func (h *headline) writesChart() *laneChart {
	chart := &laneChart{}
	var timelines []writeTimeline
	p := &plot{x: scale{lo: -1, hi: 1}}
	for _, r := range h.Rows {
		c := medianCell(r.timed)
		if c == nil {
			continue
		}
		t := newWriteTimeline(c)
		if h.hideScripted && r.timed.WaitsForOperator() {
			t.steps, t.up = slices.DeleteFunc(t.steps, func(s rateStep) bool { return s.from >= 0 }), math.Inf(1)
		} else {
			p.x.hi = max(p.x.hi, t.up)
		}
		for _, s := range t.steps {
			p.x.lo, p.x.hi = min(p.x.lo, s.from), max(p.x.hi, s.to)
			p.y.hi = max(p.y.hi, s.rate*(s.to-s.from)) // a burst in a short step must not set the scale
		}
		timelines = append(timelines, t)
		chart.Lanes = append(chart.Lanes, dotRow{Label: r.Label, Mark: r.Mark, Value: r.Downtime})
	}
	if len(timelines) == 0 {
		return nil
	}
	p.y.hi = math.Ceil(p.y.hi*1.1/10) * 10
	chart.Axis, chart.Top = dotAxis(p.x, niceTicks(p.x.lo, p.x.hi, 7)), result.Count(p.y.hi)
	for i, t := range timelines {
		chart.Lanes[i].Track = t.draw(p)
	}
	return chart
}

func (t writeTimeline) draw(p *plot) template.HTML {
	var d strings.Builder
	for _, s := range t.steps {
		fmt.Fprintf(&d, "M%s 100V%sH%sV100z", p.curveX(s.from), p.curveY(s.rate), p.curveX(s.to))
	}
	return lane(fmt.Sprintf(`<svg viewBox="0 0 1000 100" width="100%%" height="100%%" preserveAspectRatio="none">`+
		`<path class="down" d="M%s 100V0H%sV100z"/><path class="area" d="%s"/></svg><line class="cut" x1="%[4]s" x2="%[4]s" y2="100%%"/>`,
		p.curveX(t.down), p.curveX(t.up), d.String(), p.xPercent(0)))
}
