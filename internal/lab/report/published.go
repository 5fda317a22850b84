package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/published"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// publishedRow is a published figure and, in columns of its own, one group's result.
type publishedRow struct {
	What, Value, Ref  string
	Ours, Setup, Mark string
}

// reproducesPublication reports whether the comparison with published figures is the study's purpose.
func reproducesPublication(run *result.Run) bool {
	return slices.ContainsFunc(published.Sources(), func(s published.Source) bool { return slices.Contains(s.Studies, run.Study) })
}

// publishedFor picks the published figures that have a counterpart in this run,
// puts those that are ratios beside the run's comparisons, and lists their sources.
func publishedFor(groups []result.Group, comparisons []comparisonRow) (rows []publishedRow, used []published.Source) {
	refs := map[string]bool{}
	for _, f := range published.Figures() {
		for i := range groups {
			g := &groups[i]
			if f.Match.Matches(g.Setup, g.Experiment, func(name string) string { return result.ParamText(g.Params[name]) }) {
				rows = append(rows, publishedRow{f.What, f.Text, f.Ref, ourFigure(g, f.Metric), groupLabel(g), mark(g.Simulated)})
				refs[f.Ref] = true
			}
		}
	}
	for i := range comparisons {
		c := &comparisons[i]
		if text, ref := publishedRatio(c.ratio); text != "" {
			refs[ref] = true
			c.Ref, c.Published = ref, text // in place of what the run brought along, which names its source in full
		}
	}
	return rows, sourcesOf(refs)
}

func publishedTable(rows []publishedRow) table {
	t := table{Name: "Published figures", Class: "wide"}
	for _, r := range rows {
		source := col("", "Source").words("[" + r.Ref + "]")
		source.Link = "source-" + r.Ref
		t.add(
			col("what", "What").words(r.What),
			col("published", "Published").words(r.Value).inText(r.Value+" ["+r.Ref+"]").published(),
			source,
			col("this run", "This run").number(r.Ours).leftInText(),
			col("setup (~ simulated)", "Setup").words(r.Setup).marked(r.Mark),
		)
	}
	return t
}

func sourcesOf(refs map[string]bool) []published.Source {
	return slices.DeleteFunc(published.Sources(), func(s published.Source) bool { return !refs[s.Ref] })
}

// ourFigure formats a group's metric with its unit: the total for lost writes, else the median.
func ourFigure(g *result.Group, metric string) string {
	s, ok := g.Spread(metric)
	kind, isEvent := strings.CutPrefix(metric, published.Event(""))
	if isEvent {
		s, ok = result.SpreadOf(g.EventTimes(result.EventKind(kind)))
	}
	switch {
	case metric == "outage_ms":
		return downtimeText(g, false)
	case !ok:
		return notMeasured
	case metric == "lost":
		acked, _ := g.Spread("acked")
		return result.Count(s.Sum) + " of " + result.Count(acked.Sum) + " in " + faultCount(g)
	case metric == "tps":
		return result.Count(s.Median) + " TPS"
	case isEvent || strings.HasSuffix(metric, "_ms"):
		return result.Duration(s.Median)
	case strings.HasSuffix(metric, "_s"):
		return result.Duration(1000 * s.Median)
	case strings.HasSuffix(metric, "_pct"):
		return result.Figure(s.Median) + " %"
	case strings.HasSuffix(metric, "_bytes"):
		return result.Megabytes(s.Median)
	}
	return result.Figure(s.Median)
}

// side is one side of a published ratio.
type side struct {
	setup, disk string
	clients     int
}

// publishedRatio is the published figure for the same two setups, "" if there is none.
func publishedRatio(c result.Comparison) (text, ref string) {
	volume1, volume8 := side{"pg-single", "cloud-volume", 1}, side{"pg-single", "cloud-volume", 8}
	any1, any8 := side{"pg-any1", "local-nvme", 1}, side{"pg-any1", "local-nvme", 8}
	isLatency := c.Metric == "latency_mean_ms" || c.Metric == "latency_p50_ms"
	switch {
	case isLatency && volume1.is(c.A) && any1.is(c.B):
		return fmt.Sprintf("3.66 : 2.23 ms = %.2f", 3.66/2.23), "P"
	case isLatency && any1.is(c.A) && volume1.is(c.B):
		return fmt.Sprintf("2.23 : 3.66 ms = %.2f", 2.23/3.66), "P"
	case c.Metric == "tps" && any8.is(c.A) && volume8.is(c.B):
		return "3.2", "P"
	case c.Metric == "tps" && volume8.is(c.A) && any8.is(c.B):
		return fmt.Sprintf("1 : 3.2 = %.2f", 1/3.2), "P"
	}
	return "", ""
}

// is reports whether id, the A or B of a comparison, identifies this side.
func (s side) is(id string) bool {
	params := map[string]any{"disk": s.disk, "clients": s.clients}
	return id == result.On(s.setup, params)+", "+result.Conditions(params)
}
