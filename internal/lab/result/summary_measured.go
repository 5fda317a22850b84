package result

import (
	"cmp"
	"fmt"
	"strings"
)

// commitClause states the commit latency at each number of clients.
func commitClause(groups []*Group, short bool) string {
	var parts []string
	reps := 0
	for _, g := range groups {
		metric := "latency_mean_ms"
		s, ok := g.Spread(metric)
		if !ok {
			metric = "latency_p50_ms"
			s, ok = g.Spread(metric)
		}
		if !ok {
			continue
		}
		reps = max(reps, s.N)
		at := ""
		if n, ok := Number(g.Params["clients"]); ok {
			at = " at " + plural(int(n), "client", "clients")
		}
		if g.Extra != "" {
			at += " (" + g.Extra + ")"
		}
		parts = append(parts, Figure(s.Median)+" ms"+at)
	}
	var text string
	if len(parts) > 0 {
		text = "a commit takes " + list(parts)
		if reps > 1 {
			text += fmt.Sprintf(" (medians of up to %d runs)", reps)
		}
	}
	return join(text, unusableClause(groups, "commit measurement", short))
}

// unusableClause counts the failed and invalid cells. It returns "" if there are none.
func unusableClause(groups []*Group, what string, short bool) string {
	cells, failed, invalid := 0, 0, 0
	for _, g := range groups {
		cells += len(g.Cells)
		for _, c := range g.Cells {
			switch c.Verdict {
			case Unknown:
				failed++
			case Invalid:
				invalid++
			}
		}
	}
	var text string
	of := " of " + plural(cells, what, what+"s")
	if failed > 0 {
		text = fmt.Sprintf("%d%s failed", failed, of)
	}
	if invalid > 0 {
		text = join(text, fmt.Sprintf("%d%s discarded as invalid", invalid, of))
	}
	for _, g := range groups {
		if why := quotedReason(g, Unknown, Invalid); text != "" && why != "" && !short {
			return text + why
		}
	}
	return text
}

// flushClause states the range of the flush latencies.
func flushClause(groups []*Group, short bool) string {
	var medians []float64
	for _, g := range groups {
		if s, ok := g.Spread("p50_ms"); ok {
			medians = append(medians, s.Median)
		}
	}
	s, ok := SpreadOf(medians)
	var text string
	switch {
	case ok && s.N == 1:
		text = "a flush takes " + Figure(s.Median) + " ms at the median"
		if c := Conditions(groups[0].Params); len(groups) == 1 && c != "" {
			text += " (" + c + ")"
		}
	case ok:
		text = fmt.Sprintf("a flush takes %s to %s ms (median), depending on the write pattern and sync call (%d combinations)",
			Figure(s.Min), Figure(s.Max), s.N)
	}
	return join(text, unusableClause(groups, "flush measurement", short))
}

func roundTripClause(g *Group) string {
	var parts []string
	if s, ok := g.Spread("tcp_p50_ms"); ok {
		parts = append(parts, "a TCP round trip takes "+Figure(s.Median)+" ms")
	}
	if s, ok := g.Spread("select1_p50_ms"); ok {
		parts = append(parts, "SELECT 1 takes "+Figure(s.Median)+" ms")
	}
	if len(parts) == 0 {
		return "the round trip was not measured" + quotedReason(g, Unknown, Invalid)
	}
	return strings.Join(parts, " and ") + " at the median"
}

// otherClause describes any experiment that has no clause of its own.
func otherClause(g *Group) string {
	usable := g.Usable()
	if len(usable) == 0 {
		return fmt.Sprintf("%s gave no valid result%s", g.Experiment, quotedReason(g, Unknown, Invalid))
	}
	text := cmp.Or(storageClause(g), restoreClause(g), fmt.Sprintf("%s ran %s", g.Experiment, plural(len(usable), "time", "times")))
	if n := len(g.Cells) - len(usable); n > 0 {
		text += fmt.Sprintf(", and %s without a valid result", plural(n, "time", "times"))
	}
	return text
}

// join separates two clauses with a semicolon. Either may be empty.
func join(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + "; " + b
}

// list writes a, b and c.
func list(parts []string) string {
	if len(parts) < 2 {
		return strings.Join(parts, "")
	}
	return strings.Join(parts[:len(parts)-1], ", ") + " and " + parts[len(parts)-1]
}

// storageClause states the result of a storage experiment. It returns "" for
// other experiments, and if the metrics are missing.
func storageClause(g *Group) string {
	runs := func(n int) string {
		if n < 2 {
			return ""
		}
		return fmt.Sprintf(" (medians of %d runs)", n)
	}
	switch g.Experiment {
	case "storage-bound":
		tps, ok := g.Spread("tps")
		ms, ok2 := g.Spread("latency_mean_ms")
		if !ok || !ok2 {
			return ""
		}
		what := "random updates"
		if name := ParamText(g.Params["script"]); name != "" {
			what = "transactions of " + name
		}
		text := Count(tps.Median) + " " + what + " per second, " + Figure(ms.Median) + " ms each"
		if n, ok := Number(g.Params["clients"]); ok {
			text += ", at " + plural(int(n), "client", "clients")
		}
		if n, ok := Number(g.Params["readers"]); ok && n > 0 {
			text += " with " + plural(int(n), "reader", "readers") + " in parallel"
		}
		return text + runs(tps.N)
	case "vacuum":
		if s, ok := g.Spread("vacuum_s"); ok {
			return "VACUUM takes " + Figure(s.Median) + " s" + runs(s.N)
		}
	case "logical-backlog":
		s, ok := g.Spread("drain_s")
		mb, ok2 := g.Spread("backlog_mb")
		if ok && ok2 {
			return "a subscriber drains " + Figure(mb.Median) + " MB in " + Figure(s.Median) + " s" + runs(s.N)
		}
	}
	return ""
}
