package report

import (
	"cmp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/published"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// reproduction is the answer of a study that repeats a publication: per setup the
// commit latency, loss and downtime, each beside the published figure. It fits one screen.
type reproduction struct {
	Table                     table
	Conclusion                string
	Notes                     []string
	LatencyChart, WritesChart *laneChart // set by drawCharts; may be nil

	charts *headline // of the same rows
}

// mostRows leaves room for the notes on one screen.
const mostRows = 14

func newReproduction(run *result.Run, groups []result.Group, all *headline, mixed bool) *reproduction {
	rows := slices.DeleteFunc(slices.Clone(all.Rows), func(r headlineRow) bool { return r.sized })
	if len(rows) > mostRows {
		rows = slices.DeleteFunc(rows, func(r headlineRow) bool {
			_, hasFigure := publishedBeside(r.commit, "latency_mean_ms")
			return r.faults == nil && !hasFigure
		})
	}
	if len(rows) == 0 {
		return nil
	}
	p := &reproduction{charts: &headline{Rows: rows, hideScripted: all.hideScripted}}
	usual := rows[max(slices.IndexFunc(rows, func(r headlineRow) bool { return !strings.Contains(r.ID, "volume") }), 0)]
	disk := result.DiskLabel(cmp.Or(usual.commit, usual.faults).Params)
	for i := range rows {
		rows[i].Label = strings.Replace(strings.Replace(rows[i].Label, " on "+disk, "", 1), " on cloud-volume", ", volume", 1)
		p.Table.add(reproductionFields(&rows[i], mixed)...)
	}
	p.Conclusion = p.conclude(run, groups)
	p.Notes = p.notes(run, disk, len(all.Rows)-len(rows))
	return p
}

// publishedBeside returns the published figure for the first of the metrics that has one.
func publishedBeside(g *result.Group, metrics ...string) (published.Figure, bool) {
	for _, metric := range metrics {
		for _, f := range published.Figures() {
			if g != nil && f.Metric == metric && f.Match.Matches(g.Setup, g.Experiment, func(name string) string { return result.ParamText(g.Params[name]) }) {
				return f, true
			}
		}
	}
	return published.Figure{}, false
}

func reproductionFields(r *headlineRow, mixed bool) []field {
	theirs := func(g *result.Group, metrics ...string) field {
		f, _ := publishedBeside(g, metrics...)
		return col("theirs", "Published").number(cmp.Or(f.Brief(), notMeasured)).published()
	}
	loss, downtime := r.Lost, notMeasured
	if r.timed != nil {
		downtime = downtimeText(r.timed, false)
		if time, manual := strings.CutPrefix(downtime, "operator + "); manual {
			downtime = time + "*"
		}
	}
	if r.Lossy {
		if span, ok := r.faults.Spread("lost_ms"); ok && span.Max > 0 {
			loss = "last " + result.Duration(span.Max)
		}
	}
	downtimeColumn := col("downtime", "Downtime")
	downtimeColumn.PhoneLabel = "Time down"
	return []field{
		col("setup", "Setup").label(r.Label).marked(r.Mark).inText(r.Label + tildeIfMixed(r.Mark, mixed)),
		col("commit", "Commit latency").number(r.Latency), theirs(r.commit, "latency_mean_ms"),
		col("loss", "Loss").loss(loss, r.lossClass()), theirs(r.timed, "lost_ms", "lost"),
		downtimeColumn.number(downtime), theirs(r.timed, "outage_ms", "promotion_ms"),
	}
}

// contrast is a pair of setups whose commit latencies a publication compares.
type contrast struct {
	a, b      string
	bOnVolume bool
}

var contrasts = []contrast{
	{"pg-any1", "pg-single", true}, {"holdfast", "pg-single", true}, {"sqlite-full", "sqlite-full", true},
	{"pg-single", "pg-drbd", false}, {"sqlite-full", "sqlite-drbd", false}, {"cnpg-single", "cnpg", false},
}

// conclude covers every cell of the run, also those that the table leaves out.
func (p *reproduction) conclude(run *result.Run, groups []result.Group) string {
	var broken, stopped []string
	faults := 0
	for i := range groups {
		g := &groups[i]
		name := result.On(g.Setup, g.Params) + " (" + g.Experiment + ")"
		if g.About.Control {
			continue
		}
		if g.Verdict() == result.Broken {
			broken = append(broken, name)
		}
		if g.Stopped() {
			stopped = append(stopped, name)
		}
		if g.IsFault() {
			faults += result.CountFaults(g.Usable()...)
		}
	}
	sentences := []string{listed("Durability promise BROKEN by %s", slices.Compact(broken)), listed("Writes did not resume on %s", slices.Compact(stopped))}
	find := func(setup string, onVolume bool) *headlineRow {
		for i, r := range p.charts.Rows {
			if r.commit != nil && r.commit.Setup == setup && strings.Contains(r.commit.Disk(), "volume") == onVolume {
				return &p.charts.Rows[i]
			}
		}
		return nil
	}
	for _, c := range contrasts {
		if a, b := find(c.a, false), find(c.b, c.bOnVolume); a != nil && b != nil {
			sentences = append(sentences, compareLatency(run, a, b))
		}
	}
	if len(broken) == 0 && faults > 0 {
		sentences = append(sentences, "No setup broke its durability promise in "+countOf(float64(faults), "fault", "faults"))
	}
	sentences = append(sentences, controlSentence(run), unusableSentence(run))
	sentences = slices.DeleteFunc(sentences, func(s string) bool { return s == "" })
	if len(sentences) == 0 {
		return ""
	}
	return glued(strings.Join(sentences, ". ") + ".")
}

func controlSentence(run *result.Run) string {
	if !run.ChecksControls() {
		return ""
	}
	caught, missed := result.Selftest(run)
	return cmp.Or(listed("The negative control %s lost NOTHING, so do not trust these verdicts", missed),
		listed("The negative control %s lost writes, as it must", caught))
}

func (p *reproduction) notes(run *result.Run, disk string, omitted int) []string {
	has := func(is func(headlineRow) bool) bool { return slices.ContainsFunc(p.charts.Rows, is) }
	legend := "Medians; one client; on " + disk + " unless stated. " +
		"Loss: acknowledged writes missing after all faults, or the worst span. Downtime: after a power cut"
	if has(func(r headlineRow) bool { return r.timed != nil && r.timed.WaitsForOperator() }) {
		legend += "; * plus the time until a person responds"
	}
	if p.charts.lagNote() != "" {
		legend += ". Some standbys lagged on purpose"
	}
	var titles []string
	for _, s := range published.Sources() {
		if slices.Contains(s.Studies, run.Study) {
			titles = append(titles, s.Title)
		}
	}
	source := listed("Theirs: %s, on other, real servers.", titles)
	if has(func(r headlineRow) bool {
		return strings.HasPrefix(r.ID, "holdfast")
	}) {
		source += " holdfast was not in it: its rows show the corresponding setup's figures."
	}
	if p.charts.row(quorumSetup) != nil {
		source += " The published failover is CloudNativePG's."
	}
	var left []string
	if omitted > 0 {
		left = append(left, countOf(float64(omitted), "more setup or size", "more setups or sizes"))
	}
	if len(run.Skipped) > 0 {
		left = append(left, countOf(float64(len(run.Skipped)), "skipped cell", "skipped cells"))
	}
	return []string{legend + "." + listed(" The full report has %s.", left), source}
}

// drawCharts draws each commit latency above the published one, and the writes through each power cut.
func (p *reproduction) drawCharts() {
	p.LatencyChart = p.charts.latencyChart(func(i int) float64 {
		f, _ := publishedBeside(p.charts.Rows[i].commit, "latency_mean_ms")
		return (f.Low + f.High) / 2
	})
	p.WritesChart = p.charts.writesChart()
}
