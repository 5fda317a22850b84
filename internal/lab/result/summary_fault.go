package result

import (
	"cmp"
	"fmt"
	"strings"
)

// collapseFrom is the number of fault groups from which the clean ones share one clause.
const collapseFrom = 5

// faultClauses returns the clauses for a setup's fault groups.
func faultClauses(groups []*Group) []string {
	var clauses []string
	var clean, kinds, acked = 0, map[string]bool{}, 0.0
	for _, g := range groups {
		if len(groups) >= collapseFrom && isClean(g) {
			s, _ := g.Spread("acked")
			one, _ := FaultNoun(g.Fault(), g.Experiment)
			clean, acked = clean+CountFaults(g.Usable()...), acked+s.Sum
			kinds[one] = true
			continue
		}
		clauses = append(clauses, briefFaultClause(g, len(clauses) == 0))
	}
	if clean == 0 {
		return clauses
	}
	text := fmt.Sprintf("lost nothing in %s of %s (%s acknowledged writes), and recovered each time", plural(clean, "fault", "faults"),
		plural(len(kinds), "kind", "kinds"), Count(acked))
	return append([]string{text}, clauses...)
}

// isClean reports whether every cell held, lost nothing and recovered completely.
func isClean(g *Group) bool {
	lost, counted := g.Spread("lost")
	return counted && lost.Sum == 0 && g.Verdict() == Held && len(failedRecoveries(g)) == 0 && !g.Stopped()
}

// briefFaultClause is faultClause for a setup's sentence. A clean group after the first omits its downtime.
func briefFaultClause(g *Group, first bool) string {
	usable := g.Usable()
	if first || !isClean(g) {
		return faultClause(g, true)
	}
	acked, _ := g.Spread("acked")
	text := fmt.Sprintf("lost nothing in %s (%s acknowledged writes", faultsText(g), Count(acked.Sum))
	if g.CanDetectLoss() && len(usable) >= MinTrialsForRisk {
		text += "; the probability of loss is below " + PercentUp(UpperBound(0, len(usable)))
	}
	return text + ")"
}

// faultsText counts a group's faults and names their conditions: "3 partitions (both ways)".
func faultsText(g *Group) string {
	one, many := FaultNoun(g.Fault(), g.Experiment)
	text := plural(CountFaults(g.Usable()...), one, many)
	if ms, ok := Number(g.Params["lag_ms"]); ok && ms > 0 {
		text += " with replication cut " + Duration(ms) + " earlier"
	}
	how := faultConditions(g.Params)
	if g.Extra != "" {
		how = append(how, g.Extra)
	}
	if len(how) > 0 {
		text += " (" + strings.Join(how, ", ") + ")"
	}
	return text
}

// faultClause states a group's losses, their confidence bound and the downtime.
// If short is set, it omits ranges and the reasons for missing results.
func faultClause(g *Group, short bool) string {
	one, many := FaultNoun(g.Fault(), g.Experiment)
	usable := g.Usable()
	why := quotedReason(g, Unknown, Invalid)
	if short {
		why = ""
	}
	if len(usable) == 0 {
		if len(g.Cells) == 1 {
			return "the only " + one + " gave no result" + why
		}
		return fmt.Sprintf("none of %s gave a result%s", plural(len(g.Cells), one, many), why)
	}
	faults := faultsText(g)
	lossy := 0
	for _, c := range usable {
		if c.Metrics["lost"] > 0 {
			lossy++
		}
	}
	acked, _ := g.Spread("acked")
	lost, counted := g.Spread("lost")
	var parts []string
	switch {
	case !counted:
		parts = append(parts, "lost writes were not counted in "+faults)
	case lossy == 0:
		parts = append(parts, fmt.Sprintf("lost nothing in %s (%s acknowledged writes; %s)", faults, Count(acked.Sum), boundText(g, one)))
	default:
		parts = append(parts, lossClause(g, faults, lossy, acked.Sum, lost.Sum))
	}
	parts = append(parts, anomalies(g)...)
	parts = append(parts, failedRecoveries(g)...)
	parts = append(parts, cmp.Or(bucketOutageClause(g), downtimeClause(g, short)))
	if n := len(g.Cells) - len(usable); n > 0 {
		parts = append(parts, fmt.Sprintf("%s gave no result%s", plural(n, "further "+one, "further "+many), why))
	}
	return strings.Join(parts, "; ")
}

// boundText bounds the probability of loss for a group that lost nothing, or says why it cannot.
func boundText(g *Group, one string) string {
	n := len(g.Usable())
	if !g.CanDetectLoss() {
		return "the standbys had no lag, so asynchronous replication might have lost nothing too"
	}
	if n < MinTrialsForRisk {
		return "too few to estimate the risk of a loss"
	}
	return fmt.Sprintf("the probability of loss per %s is below %s at 95 %% confidence", one, PercentUp(UpperBound(0, n)))
}

func lossClause(g *Group, faults string, lossy int, acked, lost float64) string {
	n := len(g.Usable())
	text := fmt.Sprintf("lost %s of %s acknowledged writes in %d of %s", Count(lost), Count(acked), lossy, faults)
	pooled := g.RepeatsInLoad() // the check cannot attribute a loss to one of a cell's faults
	if pooled {
		text = fmt.Sprintf("lost %s of %s acknowledged writes in %s", Count(lost), Count(acked), faults)
	}
	var detail []string
	if ms, ok := g.Spread("lost_ms"); ok && !pooled {
		detail = append(detail, "at worst the last "+Duration(ms.Max))
	}
	if lossy < n && n >= MinTrialsForRisk && !pooled {
		lo, hi := rateInterval(lossy, n)
		detail = append(detail, fmt.Sprintf("the probability of loss is between %s and %s at 95 %% confidence", percentDown(lo), PercentUp(hi)))
	}
	if len(detail) > 0 {
		text += " (" + strings.Join(detail, "; ") + ")"
	}
	p := g.Promise()
	switch {
	case p == nil:
		return text
	case g.brokenCells() > 0:
		return text + ", which breaks its promise to lose " + p.words()
	case p.Lose == LoseUnbounded:
		return text + ", as expected: it promises no limit"
	default:
		return text + ", which its promise allows (" + p.words() + ")"
	}
}

// anomalies returns clauses for the findings that no promise allows, and for
// broken cells that no count explains.
func anomalies(g *Group) []string {
	var parts []string
	explained := false
	for _, a := range []struct{ metric, one, many string }{
		{"ghost", "refused write is present (a ghost)", "refused writes are present (ghosts)"},
		{"phantom", "write that was never sent is present (a phantom)", "writes that were never sent are present (phantoms)"},
		{"duplicated", "write is duplicated", "writes are duplicated"},
	} {
		if s, ok := g.Spread(a.metric); ok && s.Sum > 0 {
			explained = true
			parts = append(parts, plural(int(s.Sum), a.one, a.many))
		}
	}
	if s, ok := g.Spread("lost"); ok && s.Sum > 0 {
		explained = true
	}
	if n := g.count(func(c *Cell) bool { return c.Metrics["no_survivors"] > 0 }); n > 0 {
		parts = append(parts, g.inOf(n)+" no server was readable, which counts as total loss")
	}
	if n := g.brokenCells(); n > 0 && !explained {
		parts = append(parts, fmt.Sprintf("broken in %d of %d%s", n, len(g.Usable()), quotedReason(g, Broken)))
	}
	return parts
}

// failedRecoveries returns clauses that count missing failovers and failed rejoins.
func failedRecoveries(g *Group) []string {
	var parts []string
	for _, a := range []struct{ metric, what string }{
		{"not_taken_over", "no failover happened before the timeout"}, {"not_rejoined", "a node did not rejoin"},
	} {
		if n := g.count(func(c *Cell) bool { return c.Metrics[a.metric] > 0 }); n > 0 {
			parts = append(parts, g.inOf(n)+" "+a.what)
		}
	}
	return parts
}

// downtimeClause states the median downtime, and counts the cells that did not resume or were not timed.
func downtimeClause(g *Group, short bool) string {
	usable := len(g.Usable())
	stopped := g.count((*Cell).Stopped)
	if stopped == usable {
		return "did not resume writes"
	}
	var parts []string
	if all, ok := g.Downtimes(); ok {
		text := "was down for " + all.Text(all.Median, Duration)
		if all.N > 1 {
			text += " at the median"
			if lo, hi := all.Text(all.Min, Duration), all.Text(all.Max, Duration); lo != hi && !short {
				text += " (" + lo + " to " + hi + ")"
			}
		}
		if g.WaitsForOperator() {
			text += ", plus the operator's response time"
		}
		parts = append(parts, text)
	}
	if stopped > 0 {
		parts = append(parts, g.inOf(stopped)+" it did not resume writes")
	}
	if n := g.count(func(c *Cell) bool { return c.Stalled() && !c.Stopped() }); n > 0 {
		parts = append(parts, g.inOf(n)+" it was not timed because the lab stalled")
	}
	return strings.Join(parts, "; ")
}
