package result

import "strings"

// Summarise returns one sentence for each setup and disk, followed by one for each of its groups.
// Every sentence starts with the setup and disk. Callers store the result in run.Summary.
func Summarise(run *Run) []Summary {
	var out []Summary
	groups := Groups(run)
	for len(groups) > 0 {
		n := 1
		for n < len(groups) && sameSetupAndDisk(&groups[0], &groups[n]) {
			n++
		}
		out = append(out, summariseSetup(groups[:n]))
		for i := range groups[:n] {
			out = append(out, summariseGroup(&groups[i]))
		}
		groups = groups[n:]
	}
	return out
}

// sameSetupAndDisk reports whether two groups belong in one setup's summary.
func sameSetupAndDisk(a, b *Group) bool {
	return a.Setup == b.Setup && DiskLabel(a.Params) == DiskLabel(b.Params) && a.Simulated == b.Simulated
}

// BaseParams returns the parameters that describe a setup's storage.
func BaseParams(params map[string]any) map[string]any {
	out := map[string]any{}
	for _, k := range []string{"disk", "volume", "crash", "archive"} {
		if v, ok := params[k]; ok {
			out[k] = v
		}
	}
	return out
}

// summariseSetup states a setup's losses, downtime and commit latency. If the setup had faults,
// they decide its verdict. Invalid measurements do not change a fault verdict.
func summariseSetup(groups []Group) Summary {
	s := Summary{Setup: groups[0].Setup, Params: BaseParams(groups[0].Params), Metrics: map[string]float64{}}
	var clauses, asides []string
	var commits, flushes, faults []*Group
	onFaults, onAll := Held, Held
	for i := range groups {
		g := &groups[i]
		s.Cells += len(g.Cells)
		addTotals(s.Metrics, g)
		onAll = Worse(onAll, g.Verdict())
		switch {
		case g.IsFault():
			onFaults = Worse(onFaults, g.Verdict())
			faults = append(faults, g)
		case g.Experiment == Restore: // a failed restore is as bad as a lost write
			onFaults = Worse(onFaults, g.Verdict())
			clauses = append(clauses, otherClause(g))
		case g.Experiment == "commit":
			commits = append(commits, g)
		case g.Experiment == "flush":
			flushes = append(flushes, g)
		case g.Experiment == "round-trip":
			asides = append(asides, roundTripClause(g))
		default:
			asides = append(asides, otherClause(g))
		}
	}
	s.Verdict = onAll
	if len(faults) > 0 {
		s.Verdict = onFaults
	}
	clauses = append(faultClauses(faults), clauses...)
	if len(commits) > 0 {
		clauses = append(clauses, commitClause(commits, true))
	}
	if len(flushes) > 0 {
		clauses = append(clauses, flushClause(flushes, true))
	}
	if len(clauses) == 0 {
		clauses = asides
	}
	s.Sentence = sentence(groups[0].Setup, groups[0].Params, clauses)
	return s
}

func summariseGroup(g *Group) Summary {
	s := Summary{Setup: g.Setup, Experiment: g.Experiment, Params: g.Params, Cells: len(g.Cells), Verdict: g.Verdict(),
		Metrics: map[string]float64{}}
	addTotals(s.Metrics, g)
	for _, name := range metricNames(g) {
		if !isAdditive(name) {
			spread, _ := g.Spread(name)
			s.Metrics[name] = spread.Median
		}
	}
	var clause string
	switch {
	case g.IsFault():
		clause = faultClause(g, false)
	case g.Experiment == "commit":
		clause = commitClause([]*Group{g}, false)
	case g.Experiment == "flush":
		clause = flushClause([]*Group{g}, false)
	case g.Experiment == "round-trip":
		clause = roundTripClause(g)
	default:
		clause = otherClause(g)
	}
	s.Sentence = sentence(g.Setup, g.Params, []string{clause})
	return s
}

func sentence(setup string, params map[string]any, clauses []string) string {
	var kept []string
	for _, c := range clauses {
		if c != "" {
			kept = append(kept, c)
		}
	}
	return On(setup, params) + ": " + strings.Join(kept, "; ") + "."
}

// isAdditive reports whether a metric is summed over cells. Others get their median.
func isAdditive(name string) bool {
	switch name {
	case "acked", "refused", "unknown", "lost", "recovered", "ghost", "phantom", "duplicated", "failed":
		return true
	}
	return false
}

func addTotals(into map[string]float64, g *Group) {
	for _, name := range metricNames(g) {
		if isAdditive(name) {
			for _, v := range g.Values(name) {
				into[name] += v
			}
		}
	}
}

func metricNames(g *Group) []string {
	seen := map[string]bool{}
	for _, c := range g.Usable() {
		for name := range c.Metrics {
			seen[name] = true
		}
	}
	return sortedKeys(seen)
}

// quotedReason returns " (why)" for the first cell that has a reason and one of the verdicts, or "".
func quotedReason(g *Group, verdicts ...string) string {
	for _, c := range g.Cells {
		for _, v := range verdicts {
			if c.Verdict == v && c.Why != "" {
				return " (" + shorten(c.Why, 120) + ")"
			}
		}
	}
	return ""
}

// shorten keeps one line of at most n runes.
func shorten(s string, n int) string {
	s = strings.Join(strings.Fields(s), " ")
	if r := []rune(s); len(r) > n {
		return string(r[:n-1]) + "…"
	}
	return s
}
