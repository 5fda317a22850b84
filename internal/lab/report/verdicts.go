package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

const manualNote = "For setups without automatic failover, a script stood in for the operator and started immediately. " +
	"Their times (“operator +” in tables) exclude the time a person needs to respond, so they are not comparable with an automatic failover."

type pair struct{ Key, Value string }

// tally counts setups by verdict for the line above the verdicts.
type tally struct {
	badge
	N int
}

// verdict is one setup on one disk in one sentence.
type verdict struct {
	badge
	Title, Mark, Sentence string
}

// addVerdicts adds a verdict for each setup, most urgent first, and their tally.
func (c *content) addVerdicts(run *result.Run, groups []result.Group) {
	summary := summaryOf(run)
	whole := slices.DeleteFunc(slices.Clone(summary), func(s result.Summary) bool { return s.Experiment != "" })
	if len(whole) == 0 {
		whole = summary
	}
	counts := map[badge]int{}
	for _, s := range whole {
		title := result.On(s.Setup, s.Params)
		promised, stopped, kind := describeBase(groups, s)
		b := newBadge(s.Verdict, promised)
		if promised {
			b = faultBadge(s.Verdict, s.Metrics["lost"], stopped)
		}
		counts[b]++
		c.Verdicts = append(c.Verdicts, verdict{badge: b, Title: title, Mark: kind,
			Sentence: glued(upperFirst(strings.TrimPrefix(s.Sentence, title+": ")))})
	}
	order := func(b badge) int {
		return slices.Index(badgeOrder, b.Word)
	}
	slices.SortStableFunc(c.Verdicts, func(a, b verdict) int { return order(a.badge) - order(b.badge) })
	for b, n := range counts {
		c.Tally = append(c.Tally, tally{b, n})
	}
	slices.SortFunc(c.Tally, func(a, b tally) int { return order(a.badge) - order(b.badge) })
}

// describeBase reports whether a summary's groups have a promise, whether any stayed down, and whether they are simulated.
func describeBase(groups []result.Group, s result.Summary) (promised, stopped bool, kind string) {
	seen := map[bool]bool{}
	for i := range groups {
		g := &groups[i]
		if g.Setup != s.Setup || result.DiskLabel(g.Params) != result.DiskLabel(s.Params) ||
			s.Experiment != "" && s.Experiment != g.Experiment {
			continue
		}
		promised, stopped = promised || g.Promise() != nil, stopped || g.Stopped()
		seen[g.Simulated] = true
	}
	switch {
	case len(seen) == 2:
		return promised, stopped, "simulated and real"
	case seen[true]:
		return promised, stopped, "simulated"
	case seen[false]:
		return promised, stopped, "real"
	}
	return promised, stopped, ""
}

// attention is a cell whose verdict needs an explanation.
type attention struct {
	badge
	ID, Title, Why string
	More           string // counts the other cells with this verdict and reason; may be empty
	others         int
}

// addAttention lists the cells that did not hold or have caveats. Those with the same verdict and reason share an entry.
func (c *content) addAttention(groups []result.Group, ids cellIDs) {
	for _, v := range []string{result.Broken, result.Unknown, result.Invalid, result.Held} {
		entries := map[string]*attention{}
		var order []*attention
		for i := range groups {
			g := &groups[i]
			fault := g.IsFault()
			for _, cell := range g.Cells {
				why := reasonOf(cell, fault)
				if unremarkable := v == result.Held && why == ""; cell.Verdict != v || unremarkable {
					continue
				}
				reason := withoutFigures(why)
				if fault && v == result.Broken {
					reason = groupID(g) // losses differ in their counts only
				}
				if e := entries[reason]; e != nil {
					e.others++
					e.More = "and " + result.Count(float64(e.others)) + " more like it"
					continue
				}
				title := fmt.Sprintf("%s, repetition %d", groupTitle(g), cell.Repetition)
				e := &attention{badge: cellBadge(cell, fault), Title: title, Why: cmp.Or(why, "no reason was recorded")}
				if g.Experiment != "flush" || g.Params["pattern"] != nil { // a ladder that failed as a whole is not drawn
					e.ID = ids[cell]
				}
				entries[reason] = e
				order = append(order, e)
			}
		}
		for _, e := range order {
			c.Attention = append(c.Attention, *e)
		}
	}
}

// reasonOf returns the reason for a cell's verdict. For a fault that held, it returns only the caveats.
func reasonOf(c *result.Cell, fault bool) string {
	if !fault || c.Verdict != result.Held {
		return c.Why
	}
	if r := c.Caveats(); r != "" {
		return upperFirst(r) + "."
	}
	return ""
}

// withoutFigures removes the numbers from a reason, so that similar reasons compare equal.
func withoutFigures(why string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("0123456789.,", r) {
			return -1
		}
		return r
	}, why)
}

func selftestLine(run *result.Run) string {
	if !run.ChecksControls() {
		return ""
	}
	caught, missed := result.Selftest(run)
	text := fmt.Sprintf("Self-test: %d of %d negative controls detected.", len(caught), len(caught)+len(missed))
	if len(missed) == 0 {
		return text + " These setups lose data on purpose, so “broken” is the expected verdict."
	}
	return text + " Missed: " + strings.Join(missed, ", ") + ". Do not trust any verdict from this machine until you find the cause."
}

// selftestEnd returns the result of a self-test, or "" for other studies.
func selftestEnd(run *result.Run) string {
	if run.Study != result.StudySelftest {
		return ""
	}
	caught, missed := result.Selftest(run)
	if len(missed) == 0 {
		return fmt.Sprintf("Self-test passed: all %d negative controls detected.", len(caught))
	}
	return fmt.Sprintf("Self-test FAILED: %d of %d negative controls detected.", len(caught), len(caught)+len(missed))
}

// summaryOf returns the stored sentences. An unfinished run has none, so they are generated.
func summaryOf(run *result.Run) []result.Summary {
	if len(run.Summary) > 0 {
		return run.Summary
	}
	return result.Summarise(run)
}
