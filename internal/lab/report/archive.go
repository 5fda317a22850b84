package report

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// archiveTable is the short answer of one archive experiment.
type archiveTable struct {
	table
	Conclusion, Note string

	setups []string // of the rows, as result.On names them
}

type archiveColumn struct {
	title string
	value func(*result.Group) string
}

// archiveLayout says how an experiment is shown.
type archiveLayout struct {
	experiment, title, note string
	postgresNote            string // added if the table has a Postgres setup
	columns                 []archiveColumn
	sentence                func(*result.Group) string // follows the setup's name; may be empty
}

func archiveLayouts() []archiveLayout {
	interval := archiveColumn{"interval", paramDuration("interval_ms", 1)}
	return []archiveLayout{{
		experiment: "power-off", title: "Power cut, recovery on another host from the bucket", sentence: takeoverSentence,
		note: "Medians, except for the worst loss. Loss is the span of acknowledged writes that the new primary lacks (RPO). " +
			"Takeover is the promotion of the standby, or else a restore.",
		columns: []archiveColumn{
			interval, {"rows lost", medianOf("lost", result.Count)}, {"loss", medianOf("lost_ms", result.Duration)},
			{"worst loss", worstOf("lost_ms", result.Duration)}, {"takeover", takeoverTime},
		},
	}, {
		experiment: result.StandbyReads, title: "Reads on the standby", sentence: standbyReadsSentence,
		note: "The reader has no busy timeout. Staleness is the age of the oldest acknowledged write that a read missed. " +
			"Requests are those of both hosts to the bucket.",
		columns: []archiveColumn{
			interval, {"busy", medianOf("reads_busy_pct", func(v float64) string { return result.Figure(v) + " %" })},
			{"staleness", medianOf("staleness_p50_ms", result.Duration)}, {"at worst", worstOf("staleness_max_ms", result.Duration)},
			{"requests/min", medianOf("requests_per_min", result.Count)},
		},
	}, {
		experiment: result.SiteLoss, title: "All hosts lost, restored from the bucket", sentence: siteLossSentence,
		note:         "Loss is the span of acknowledged writes that the restore lacks (RPO). It depends on the upload interval.",
		postgresNote: " That is archive_timeout for pgBackRest and barman-cloud.",
		columns: []archiveColumn{
			{"uploads every", paramDuration("interval_ms", 1)}, {"median loss", medianOf("lost_ms", result.Duration)},
			{"worst loss", worstOf("lost_ms", result.Duration)}, {"restore", medianOf("restore_ms", result.Duration)},
			{"requests/min", medianOf("requests_per_min", result.Count)},
		},
	}, {
		experiment: result.BucketOutage, title: "Bucket unreachable", sentence: bucketOutageSentence,
		note:         "Worst values of all runs. Catch-up counts from the end of the outage. Lost writes are those missing from a restore afterwards.",
		postgresNote: " The slowest commit of pgBackRest and barman-cloud includes WAL segment switches.",
		columns: []archiveColumn{
			{"outage", paramDuration("hold_s", 1000)}, {"slowest commit", worstOf("slowest_commit_ms", result.Duration)},
			{"archive lag", worstOf("lag_max_ms", result.Duration)}, {"catch-up", worstOf("catch_up_ms", result.Duration)},
			{"writes lost", worstOf("lost", result.Count)},
		},
	}, {
		experiment: result.Restore, title: "Full backup and restore", sentence: restoreSentence,
		note: "Medians. A backup ends when its WAL is archived, a restore when the server accepts writes. " +
			"The data is generated; pgbench's compresses unusually well.",
		columns: []archiveColumn{
			{"database", medianOf("database_bytes", result.Megabytes)}, {"stored as", medianOf("backup_bytes", result.Megabytes)},
			{"backup", medianOf("backup_ms", result.Duration)}, {"restore", medianOf("restore_ms", result.Duration)},
		},
	}}
}

func medianOf(metric string, format func(float64) string) func(*result.Group) string {
	return func(g *result.Group) string {
		s, ok := g.Spread(metric)
		return valueOf(s, ok, format).Main
	}
}

func worstOf(metric string, format func(float64) string) func(*result.Group) string {
	return func(g *result.Group) string {
		if s, ok := g.Spread(metric); ok {
			return format(s.Max)
		}
		return notMeasured
	}
}

func paramDuration(param string, unitMs float64) func(*result.Group) string {
	return func(g *result.Group) string {
		if n, ok := result.Number(g.Params[param]); ok {
			return result.Duration(n * unitMs)
		}
		return notMeasured
	}
}

func isArchiveGroup(g result.Group) bool { return result.IsArchiveExperiment(g.Experiment) }

func archiveTables(all []result.Group, mixed bool) (tables []archiveTable) {
	for _, layout := range archiveLayouts() {
		groups := slices.DeleteFunc(slices.Clone(all), func(g result.Group) bool {
			return g.Experiment != layout.experiment || !isArchiveGroup(g) && g.Params["interval_ms"] == nil
		})
		if len(groups) > 0 {
			tables = append(tables, layout.table(groups, mixed))
		}
	}
	return tables
}

func (l archiveLayout) table(groups []result.Group, mixed bool) archiveTable {
	t := archiveTable{table: table{Title: l.title, Caption: wording{Text: l.title}}, Note: l.note}
	if slices.ContainsFunc(groups, func(g result.Group) bool { return g.About.Engine == "Postgres" }) {
		t.Note += l.postgresNote
	}
	severalDisks := slices.ContainsFunc(groups, func(g result.Group) bool { return result.DiskLabel(g.Params) != result.DiskLabel(groups[0].Params) })
	var sentences []string
	for i := range groups {
		g := &groups[i]
		label, id, kind := g.Setup, result.On(g.Setup, g.Params), mark(g.Simulated)
		if severalDisks {
			label = id
		}
		if mb, ok := result.Number(g.Params["size_mb"]); ok {
			label += " (" + result.Count(mb) + " MB)"
		}
		if g.Extra != "" {
			label += " (" + g.Extra + ")"
		}
		fields := []field{
			col("setup", "Setup").label(label).small(kind).inText(label + tildeIfMixed(kind, mixed)),
			namedCol("runs").number(fmt.Sprint(len(g.Usable()))),
		}
		for _, c := range l.columns {
			fields = append(fields, namedCol(c.title).number(c.value(g)))
		}
		t.add(fields...)
		t.setups = append(t.setups, id)
		if s := l.sentence(g); s != "" && len(g.Usable()) > 0 {
			sentences = append(sentences, label+" "+s+".")
		}
		if n := len(g.Cells) - len(g.Usable()); n > 0 {
			sentences = append(sentences, fmt.Sprintf("%s gave no result in %d of %d runs; the full report says why.", label, n, len(g.Cells)))
		}
	}
	t.Conclusion = glued(strings.Join(append(sentences, speedSentences(groups)...), " "))
	return t
}

const restoreFailed = "FAILED to restore; the full report says why"

func siteLossSentence(g *result.Group) string {
	if len(g.Values("no_survivors")) > 0 || g.Stopped() {
		return restoreFailed
	}
	text := "lost no acknowledged writes"
	if lost, _ := g.Spread("lost"); lost.Max > 0 {
		text = fmt.Sprintf("lost at most the last %s (%s)", worstOf("lost_ms", result.Duration)(g), countOf(lost.Max, "write", "writes"))
	}
	switch p := g.Promise(); {
	case g.Verdict() == result.Broken:
		return text + " and BROKE its promise (" + p.Words() + ")"
	case p != nil && p.Lose == result.LoseMillis:
		return text + ", within its promise of " + result.Duration(p.Ms)
	}
	return text
}

func bucketOutageSentence(g *result.Group) string {
	switch {
	case len(g.Values("no_survivors")) > 0:
		return restoreFailed
	case len(g.Values("not_caught_up")) > 0:
		return "did NOT catch up"
	case g.Verdict() == result.Broken:
		return "BROKE its promise: the restore does not match the acknowledged writes"
	case g.Stopped():
		return "STOPPED accepting writes"
	}
	return "caught up without a gap"
}

func takeoverTime(g *result.Group) string {
	if len(g.Values("promotion_ms")) > 0 {
		return medianOf("promotion_ms", result.Duration)(g)
	}
	return medianOf("restore_ms", result.Duration)(g)
}

func takeoverSentence(g *result.Group) string {
	if len(g.Values("no_survivors")) > 0 || g.Stopped() {
		return "FAILED to take over; the full report says why"
	}
	if g.Verdict() == result.Broken {
		return "BROKE its promise; the full report says why"
	}
	return ""
}

func standbyReadsSentence(g *result.Group) string {
	if g.Verdict() == result.Broken {
		return "FAILED a read; the full report says why"
	}
	return ""
}

func restoreSentence(g *result.Group) string {
	if g.Verdict() == result.Broken {
		return restoreFailed
	}
	return ""
}

// speedSentences compare the median backup and restore times of each setup with the first one's.
func speedSentences(groups []result.Group) (sentences []string) {
	first := &groups[0]
	for _, g := range groups[1:] {
		if fmt.Sprint(g.Params) != fmt.Sprint(first.Params) || g.Simulated != first.Simulated {
			continue
		}
		ratio := func(metric string) float64 {
			a, _ := g.Spread(metric)
			if b, _ := first.Spread(metric); b.Median > 0 {
				return a.Median / b.Median
			}
			return 0
		}
		if backup, restore := ratio("backup_ms"), ratio("restore_ms"); backup > 0 && restore > 0 {
			sentences = append(sentences, fmt.Sprintf("%s took %.1f times as long as %s to back up and %.1f times as long to restore.",
				g.Setup, backup, first.Setup, restore))
		}
	}
	return sentences
}

// archivingCostSentence compares commit latency with and without archiving, if a setup ran both ways.
func (h *headline) archivingCostSentence(run *result.Run) string {
	const metric = "latency_mean_ms"
	for _, with := range h.Rows {
		if with.commit == nil || with.commit.Params["archive"] != true {
			continue
		}
		params := maps.Clone(with.commit.Params)
		delete(params, "archive")
		without := h.row(result.On(with.commit.Setup, params))
		if without == nil || without.commit == nil || fmt.Sprint(without.commit.Params) != fmt.Sprint(params) {
			continue
		}
		r, ok := shownRatio(with.commit, without.commit, metric, run.Seed)
		if !ok || math.IsNaN(r.Lo) {
			continue
		}
		text := fmt.Sprintf("With WAL archiving, a commit of %s took %.2f times as long as without (95 %% confidence interval %.2f–%.2f)",
			without.name, r.Point, r.Lo, r.Hi)
		if _, different := result.InterpretRatio(r.Point, r.Lo, r.Hi, result.NoiseOf(run.Noise, "commit", metric, "")); !different {
			text += ", which is within this run's noise"
		}
		return text
	}
	return ""
}
