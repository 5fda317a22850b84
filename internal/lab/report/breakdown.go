package report

import (
	"cmp"
	"fmt"
	"html/template"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// partsChart splits the commit latency of each group with one number of clients.
type partsChart struct {
	breakdownChart
	Locks bool // some group waited for row locks
	Notes []string
}

// breakdownChart has a stacked bar and a table row for each group.
type breakdownChart struct {
	Title, Caption string
	Axis           template.HTML
	Bars           []dotRow
	Table          table
}

type groupBreakdown struct {
	*result.Group
	result.Breakdown
}

// draw adds a bar for each group that split can break down, and the end of the caption. It returns those groups.
func (c *breakdownChart) draw(groups []*result.Group, split func(*result.Group) (result.Breakdown, bool), label func(*result.Group) string) []groupBreakdown {
	var shown []groupBreakdown
	top, samples, single := 0.0, 0.0, true
	for _, g := range groups {
		if m, ok := split(g); ok {
			shown = append(shown, groupBreakdown{g, m})
			top, samples, single = max(top, m.Total.Ms, reachOf(m)), samples+m.Samples, single && m.N == 1
		}
	}
	if top <= 0 {
		return nil
	}
	intervals := "Whiskers are 95 % intervals: above the bar for the total, below it for each component."
	if single {
		intervals = "One repetition each: no interval."
	}
	c.Caption = "by wait event, from " + result.Count(samples) + " samples. " + intervals
	axis := scale{hi: top * 1.05}
	ticks := niceTicks(0, axis.hi, 5)
	c.Axis = dotAxis(axis, ticks)
	for _, g := range shown {
		track := partsTrack(axis, ticks, g.Breakdown)
		c.Bars = append(c.Bars, dotRow{Label: label(g.Group), Mark: mark(g.Simulated), Value: partValue(g.Total).Main, Track: track})
	}
	return shown
}

// part returns the named part with its interval, or absent if the breakdown lacks it.
func (g groupBreakdown) part(name, absent string) cellValue {
	if i := slices.IndexFunc(g.Parts, func(p result.Part) bool { return p.Name == name }); i >= 0 {
		return partValue(g.Parts[i])
	}
	return cellValue{Main: absent}
}

// partClass returns the CSS class of a latency component.
func partClass(name string) string {
	return cmp.Or(map[string]string{
		result.PartFlush: "p0", result.PartReplication: "p1", result.PartLocks: "p2", result.PartReads: "p4", result.PartWrites: "p5", result.PartCPU: "p6",
	}[name], "p3")
}

func partsCharts(groups []result.Group) []partsChart {
	clients, by := commitsBy(groups)
	var out []partsChart
	for _, n := range clients {
		if c, ok := newPartsChart(clientsText(n), by[n]); ok {
			out = append(out, c)
		}
	}
	return out
}

func newPartsChart(title string, groups []*result.Group) (c partsChart, ok bool) {
	shown := c.draw(groups, result.CommitBreakdown, commitLabel)
	c.Title, c.Caption = title, "Mean transaction latency in ms "+c.Caption
	c.Locks = slices.ContainsFunc(shown, func(g groupBreakdown) bool { return len(g.Parts) == 4 })
	c.Table = table{Name: "Parts of a transaction, " + title, Class: "wide", Caption: wording{
		Text: "Commit latency breakdown, " + title + " (ms; means with 95 % intervals, from sampled wait events; 1 flush: as timed by the disk)",
	}}
	for _, g := range shown {
		disk, kind, diskFlush := commitDiskLabel(g.Group), mark(g.Simulated), cellValue{Main: notMeasured}
		if g.DiskFlush != nil {
			diskFlush = partValue(*g.DiskFlush)
		}
		c.Table.add(
			setupField(g.Setup, disk, kind), diskField(disk, kind),
			col("", "runs").number(fmt.Sprint(g.N)),
			col("total", "total\nms").valueAndSpread(partValue(g.Total)),
			col("flush", "flush\nms").valueAndSpread(g.part(result.PartFlush, "")),
			col("replication", "replication\nms").valueAndSpread(g.part(result.PartReplication, "")),
			col("row locks", "row locks\nms").valueAndSpread(g.part(result.PartLocks, "in other")).when(c.Locks),
			col("other", "other\nms").value(g.part(result.PartRest, "")),
			col("1 flush", "one flush, timed\nby the disk, ms").value(diskFlush),
		)
		if rest := g.Parts[len(g.Parts)-1]; rest.Ms < 0 {
			c.Notes = append(c.Notes, fmt.Sprintf("%s: the components exceed the total by %s ms because of sampling error.",
				commitLabel(g.Group), result.Figure(-rest.Ms)))
		}
	}
	return c, len(shown) > 0
}

// commitDiskLabel is commitLabel without the setup's name.
func commitDiskLabel(g *result.Group) string {
	return strings.TrimPrefix(commitLabel(g), g.Setup+" on ")
}

// reachOf returns the end of the total's whisker. It is capped, because few repetitions give very wide intervals.
func reachOf(m result.Breakdown) float64 {
	if !m.Total.Bounded() {
		return m.Total.Ms
	}
	return min(m.Total.Hi, 1.5*m.Total.Ms)
}

// partValue is a mean with its interval below it.
func partValue(p result.Part) cellValue {
	v := cellValue{Main: partText(p.Ms)}
	if p.Name != result.PartRest && p.Lo < 0 {
		p.Lo = 0 // only the remainder can be negative
	}
	if allZero := p.Ms == 0 && p.Hi == 0; p.Bounded() && !allZero {
		v.Spread = partText(p.Lo) + "–" + partText(p.Hi)
		if p.Lo < 0 {
			v.Spread = partText(p.Lo) + " to " + partText(p.Hi)
		}
	}
	return v
}

// partText has two decimals at most: sampling resolves no more.
func partText(ms float64) string {
	switch {
	case ms == 0:
		return "0"
	case ms > -0.005 && ms < 0.005:
		return "< 0.01"
	case ms > -10 && ms < 10:
		return strings.Replace(fmt.Sprintf("%.2f", ms), "-", "−", 1)
	}
	return strings.Replace(result.Figure(ms), "-", "−", 1)
}

// labelFrom is the share of the track that a part needs to fit its label on a phone.
const labelFrom = 0.17

func partsTrack(axis scale, ticks []float64, m result.Breakdown) template.HTML {
	var b strings.Builder
	var words []string
	b.WriteString(`<svg class="dots parts" width="100%" height="34" role="img" aria-label="`)
	for _, p := range m.Parts {
		words = append(words, p.Name+" "+partText(p.Ms)+" ms")
	}
	b.WriteString(esc(strings.Join(words, ", ")) + `">`)
	for _, t := range ticks {
		x := num(100 * axis.at(t))
		fmt.Fprintf(&b, `<line class="grid" x1="%s%%" x2="%s%%" y2="34"/>`, x, x)
	}
	at := 0.0
	for _, p := range m.Parts {
		if p.Ms <= 0 {
			continue
		}
		x, width := 100*axis.at(at), 100*(axis.at(at+p.Ms)-axis.at(at))
		fmt.Fprintf(&b, `<rect class="%s" x="%s%%" y="8" width="%s%%" height="17"/>`, partClass(p.Name), num(x), num(width))
		if width >= 100*labelFrom {
			fmt.Fprintf(&b, `<text class="in" x="%s%%" y="16.5" dy=".35em">%s</text>`, num(x+width/2), partText(p.Ms))
		}
		at += p.Ms
	}
	// Each part's interval is below the bar, and the total's is above it.
	at = 0
	for _, p := range m.Parts {
		at += max(p.Ms, 0)
		if p.Bounded() && p.Ms > 0 && p.Name != result.PartRest {
			whisker(&b, axis, at-(p.Ms-p.Lo), at+(p.Hi-p.Ms), 29, 31)
		}
	}
	if m.Total.Bounded() {
		whisker(&b, axis, m.Total.Lo, m.Total.Hi, 2, 4)
	}
	b.WriteString(`</svg>`)
	return svg(b.String())
}

func whisker(b *strings.Builder, axis scale, lo, hi float64, top, bottom int) {
	x0, x1, mid := num(100*axis.at(lo)), num(100*axis.at(hi)), (top+bottom)/2
	fmt.Fprintf(b, `<line class="whisk" x1="%s%%" x2="%s%%" y1="%d" y2="%d"/>`, x0, x1, mid, mid)
	for _, x := range []string{x0, x1} {
		fmt.Fprintf(b, `<line class="whisk" x1="%s%%" x2="%s%%" y1="%d" y2="%d"/>`, x, x, top-1, bottom+1)
	}
}

// partsLegend are the parts in words.
func partsLegend(charts []partsChart) []legendEntry {
	legend := []legendEntry{
		colourKey(partClass(result.PartFlush), "flush: waiting for the primary's WAL flush, including group commit"),
		colourKey(partClass(result.PartReplication), "replication: waiting for a standby to acknowledge"),
	}
	if slices.ContainsFunc(charts, func(c partsChart) bool { return c.Locks }) {
		legend = append(legend, colourKey(partClass(result.PartLocks), "row locks: waiting for other transactions"))
	}
	return append(legend, colourKey(partClass(result.PartRest), "other: CPU, page I/O, client and round trips"))
}
