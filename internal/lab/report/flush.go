package report

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// ladder is the flush latency of one disk: a row per write pattern and I/O mode, and a column per sync call.
type ladder struct {
	Title, Mark string
	Where       string // whose host it was measured on
	Table       table
	Calls       []string
	Rows        []ladderRow
}

// barRem is the length of the longest bar: the same in every column.
const barRem = 6

type ladderRow struct {
	Pattern, IO string
	Cells       []ladderCell
}

type ladderCell struct {
	P50, P99 string
	Bar      float64  // length in rem, barRem for the ladder's slowest p50
	IDs      []string // anchors of its repetitions
	Bad      badge    // shown if no repetition was usable
}

func ladders(groups []result.Group, ids cellIDs) []ladder {
	keys, byBase := bases(groups)
	var out []ladder
	for _, k := range keys {
		flushes := slices.DeleteFunc(slices.Clone(byBase[k]), func(g *result.Group) bool { return g.Experiment != "flush" || g.Params["pattern"] == nil })
		if len(flushes) > 0 {
			out = append(out, newLadder(flushes, ids))
		}
	}
	return out
}

func newLadder(groups []*result.Group, ids cellIDs) ladder {
	l := ladder{Title: result.DiskLabel(groups[0].Params), Mark: mark(groups[0].Simulated)}
	if s := groups[0].Setup; s != "" && s != "disk" {
		l.Where = "on the host of " + s
	}
	slowest := 0.0
	for _, g := range groups {
		if call := result.ParamText(g.Params["call"]); !slices.Contains(l.Calls, call) {
			l.Calls = append(l.Calls, call)
		}
		if s, ok := g.Spread("p50_ms"); ok {
			slowest = max(slowest, s.Median)
		}
	}
	slices.SortStableFunc(l.Calls, func(a, b string) int { return rank(callOrder, a) - rank(callOrder, b) })
	for _, g := range groups {
		row := l.row(result.ParamText(g.Params["pattern"]), ioText(g.Params["direct"]))
		cell := &row.Cells[slices.Index(l.Calls, result.ParamText(g.Params["call"]))]
		cell.IDs = append(cell.IDs, ids.of(g)...)
		s, ok := g.Spread("p50_ms")
		if !ok {
			cell.Bad = newBadge(g.Verdict(), true)
			continue
		}
		cell.P50, cell.Bar = result.Figure(s.Median), round1(barRem*s.Median/max(slowest, 1e-9))
		cell.P99 = figure(g, "p99_ms").Main
	}
	slices.SortStableFunc(l.Rows, func(a, b ladderRow) int {
		if d := rank(patternOrder, a.Pattern) - rank(patternOrder, b.Pattern); d != 0 {
			return d
		}
		return strings.Compare(a.IO, b.IO)
	})
	l.Table = table{Name: "Flush latency of " + l.Title, Class: "wide"}
	for _, r := range l.Rows {
		fields := []field{col("pattern", "Pattern").label(r.Pattern), col("I/O", "I/O").words(r.IO)}
		for i, c := range r.Cells {
			fields = append(fields, c.field(l.Calls[i]))
		}
		l.Table.add(fields...)
	}
	return l
}

func (c ladderCell) field(call string) field {
	f := namedCol(call).number(notMeasured)
	f.HTMLTitle, f.Anchors = []string{call, "ms"}, c.IDs
	switch {
	case c.P50 != "":
		f.Text, f.Main, f.Small, f.BarRem = c.P50+" ("+c.P99+")", c.P50, c.P99, &c.Bar
	case c.Bad.Word != "":
		f.Text, f.Main, f.Badge = c.Bad.label(), "", &c.Bad
	}
	return f
}

var (
	callOrder    = []string{"fdatasync", "fsync", "O_DSYNC", "o_dsync"}
	patternOrder = []string{"zero-filled", "same-block", "append", "fallocated"}
)

func rank(order []string, s string) int {
	if i := slices.Index(order, s); i >= 0 {
		return i
	}
	return len(order)
}

func ioText(direct any) string {
	if d, ok := direct.(bool); ok && d {
		return "direct"
	}
	return "buffered"
}

func (l *ladder) row(pattern, io string) *ladderRow {
	for i := range l.Rows {
		if l.Rows[i].Pattern == pattern && l.Rows[i].IO == io {
			return &l.Rows[i]
		}
	}
	l.Rows = append(l.Rows, ladderRow{Pattern: pattern, IO: io, Cells: make([]ladderCell, len(l.Calls))})
	return &l.Rows[len(l.Rows)-1]
}

func roundTripTable(groups []result.Group, ids cellIDs) table {
	t := table{Name: "Round trips", Caption: wording{Text: "Round trip, p50"}}
	for i := range groups {
		if g := &groups[i]; g.Experiment == "round-trip" {
			setup := col("setup", "Setup").label(result.On(g.Setup, g.Params)).marked(mark(g.Simulated))
			setup.Anchors = ids.of(g)
			t.add(
				setup,
				col("TCP ms", "TCP p50\nms").value(figure(g, "tcp_p50_ms")),
				col("SELECT 1 ms", "SELECT 1 p50\nms").value(figure(g, "select1_p50_ms")),
			)
		}
	}
	return t
}
