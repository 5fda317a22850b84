package report

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// comparisonRow is one ratio and its interpretation.
type comparisonRow struct {
	A, B, Metric, Ratio, Interval string
	Reading                       string
	Different                     bool
	Bar                           ratioBar
	Published                     string // elsewhere; never mixed with Ratio
	Ref                           string
	ratio                         result.Comparison
}

// ratioSection holds the run's comparisons.
type ratioSection struct {
	Intro         wording
	Main, More    table   // More is folded away in HTML and omitted in text
	MoreNote      wording // refers to More
	PublishedNote string  // the footnote in text; HTML has it in Intro
	Noise         []string
}

type ratioBar struct {
	Interval interval
	Noise    *interval // around 1; nil if unknown
}

// fewComparisons is the largest number of ratios that are all shown in the main table.
const fewComparisons = 10

// newRatioSection returns nil if there are no ratios. If there are many, its main table
// has only those of latency and those with a published counterpart.
func newRatioSection(run *result.Run, rows []comparisonRow) *ratioSection {
	if len(rows) == 0 {
		return nil
	}
	var main, more []comparisonRow
	for _, r := range rows {
		important := r.Published != "" || strings.Contains(r.ratio.Metric, "latency")
		if important || len(rows) <= fewComparisons {
			main = append(main, r)
		} else {
			more = append(more, r)
		}
	}
	withPublished := slices.ContainsFunc(main, func(r comparisonRow) bool { return r.Published != "" })
	s := &ratioSection{Main: ratioTable(main, withPublished), More: ratioTable(more, false), Noise: noiseLines(run), Intro: wording{
		Text: "Each is the geometric mean of the ratios within a repetition, so it can differ from the quotient of the medians.",
		HTML: "A divided by B within each repetition: the geometric mean, which can differ from the quotient of the medians, and its 95 % interval. " +
			"The grey band is the noise between identical repetitions. A ratio is not significant if it lies in that band or its interval includes 1. " +
			"If such an interval is wider than the band, run more repetitions.",
	}}
	if withPublished {
		s.Intro.HTML += " The last column was published by others and measured on other machines."
		s.PublishedNote = "measured elsewhere by others; see below"
	}
	if len(more) > 0 {
		further := fmt.Sprintf("%d further ratios", len(more))
		s.MoreNote = wording{Text: further + " are in report.html and run.json.", HTML: further}
	}
	return s
}

func ratioTable(rows []comparisonRow, withPublished bool) table {
	var t table
	t.add(comparisonRow{}.fields(withPublished)...) // HTML shows the titles even without rows
	t.Rows = nil
	for _, c := range rows {
		r := t.add(c.fields(withPublished)...)
		if !c.Different {
			r.Class = "none"
		}
	}
	return t
}

func (c comparisonRow) fields(withPublished bool) []field {
	sides := col("A ÷ B", "A against B").label(c.A).inText(c.A + "\n÷ " + c.B)
	sides.Versus = "against " + c.B
	theirs := col("published*", "Published elsewhere").words(c.Published).published().when(withPublished)
	if c.Ref != "" {
		theirs.Text, theirs.Source = c.Published+" ["+c.Ref+"]", c.Ref
	}
	return []field{
		sides,
		col("metric", "Metric").words(c.Metric),
		col("ratio", "A / B").number(c.Ratio),
		col("interval", "95 % interval").number(c.Interval),
		{column: col("", "less · 1 · more"), Ratio: &c.Bar},
		col("result", "Result").words(c.Reading).class("why"),
		theirs.inText(strings.TrimSpace(theirs.Text)),
	}
}

// maxReach limits the ratio axis to 1/6 to 6, as a base-2 logarithm, so that one wide interval cannot flatten the others.
const maxReach = 2.6

func comparisonRows(run *result.Run) []comparisonRow {
	var rows []comparisonRow
	reach := 1.0 // how far the widest interval is from 1, as a logarithm
	for _, c := range run.Comparisons {
		for _, v := range []float64{c.Lo, c.Hi, c.Ratio} {
			if v > 0 {
				reach = max(reach, math.Abs(math.Log2(v)))
			}
		}
	}
	reach = min(reach, maxReach)
	for _, c := range run.Comparisons {
		row := comparisonRow{
			A: c.A, B: c.B, Metric: comparedName(c.Metric), Ratio: ratioText(c.Ratio), Interval: ratioText(c.Lo) + "–" + ratioText(c.Hi),
			ratio: c, Published: c.Published,
			Bar: ratioBar{Interval: interval{Lo: onAxis(c.Lo, reach), Hi: onAxis(c.Hi, reach), At: onAxis(c.Ratio, reach)}},
		}
		noise := c.Noise // as recorded for its disks
		if noise == 0 {
			noise = result.NoiseOf(run.Noise, c.Experiment, c.Metric, "")
		}
		row.Reading, row.Different = reading(c, noise)
		if noise > 0 {
			row.Bar.Noise = &interval{Lo: onAxis(1/(1+noise), reach), Hi: onAxis(1+noise, reach)}
		}
		if c.NoDifference && row.Different { // the run did not record the noise it used
			row.Reading, row.Different = "no difference beyond the noise", false
		}
		rows = append(rows, row)
	}
	return rows
}

// comparedName names a metric whose unit cancels in a ratio.
func comparedName(metric string) string {
	switch metric {
	case "latency_mean_ms":
		return "mean latency"
	case "tps":
		return "throughput"
	}
	name, _, _ := strings.Cut(metricName(metric), " (")
	return name
}

// interval is a bar on an axis from 0 to 100 whose middle is a ratio of 1.
type interval struct{ Lo, Hi, At float64 }

func (i interval) Width() float64 { return round1(i.Hi - i.Lo) }

func onAxis(ratio, reach float64) float64 {
	if ratio <= 0 {
		return 0
	}
	return round1(50 + 48*math.Max(-1, math.Min(1, math.Log2(ratio)/reach)))
}

func round1(v float64) float64 { return math.Round(v*10) / 10 }

// reading describes the difference that a ratio shows, or why it shows none.
func reading(c result.Comparison, noise float64) (text string, different bool) {
	if text, different := result.InterpretRatio(c.Ratio, c.Lo, c.Hi, noise); !different {
		return text, false
	}
	what := "that of B"
	switch {
	case strings.Contains(c.Metric, "latency"), strings.HasSuffix(c.Metric, "_ms"), strings.HasSuffix(c.Metric, "_s"):
		what = "the time"
	case c.Metric == "tps":
		what = "the throughput"
	}
	if c.Ratio >= 2 || c.Ratio <= 0.5 {
		return fmt.Sprintf("%s × %s", ratioText(c.Ratio), what), true
	}
	word := "more"
	if c.Ratio < 1 {
		word = "less"
	}
	return fmt.Sprintf("%.0f %% %s than %s", math.Abs(c.Ratio-1)*100, word, strings.Replace(what, "the ", "B’s ", 1)), true
}

func ratioText(v float64) string {
	if v >= 100 {
		return result.Count(v)
	}
	return fmt.Sprintf("%.2f", v)
}

func noiseLines(run *result.Run) []string {
	var lines []string
	for _, n := range run.Noise {
		from := ""
		if n.Pairs > 0 {
			from = fmt.Sprintf(" (A/A pairs on %s: %d)", n.Disk, n.Pairs)
		}
		lines = append(lines, fmt.Sprintf("%s, %s: ± %s %%%s", n.Experiment, metricName(n.Metric), result.Figure(n.HalfWidth*100), from))
	}
	return lines
}
