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

// addVerdicts fills the sentences that the run carries, or those that it would carry.
func (c *content) addVerdicts(run *result.Run, groups []result.Group) {
	summary := run.Summary
	if len(summary) == 0 {
		summary = result.Summarise(run)
	}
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
	// What needs a decision comes first.
	order := func(b badge) int {
		return slices.Index(badgeOrder, b.Word)
	}
	slices.SortStableFunc(c.Verdicts, func(a, b verdict) int { return order(a.badge) - order(b.badge) })
	for b, n := range counts {
		c.Tally = append(c.Tally, tally{b, n})
	}
	slices.SortFunc(c.Tally, func(a, b tally) int { return order(a.badge) - order(b.badge) })
}

// describeBase finds whether the summary's groups promised anything, whether any
// of them stopped for good, and whether their disks are simulated.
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

// attention is a cell whose verdict a reader must know the reason of.
type attention struct {
	badge
	ID, Title, Why string
	More           string // counts the other cells with this verdict and reason; may be empty
	others         int
}

// addAttention lists the cells that did not hold with their reasons, and those that
// held with a reservation; cells of one verdict and one reason are one entry.
func (c *content) addAttention(groups []result.Group, ids cellIDs) {
	for _, v := range []string{result.Broken, result.Unknown, result.Invalid, result.Held} {
		entries := map[string]*attention{}
		var order []*attention
		for i := range groups {
			g := &groups[i]
			for _, cell := range g.Cells {
				why := reasonOf(cell, g.IsFault())
				if cell.Verdict != v || v == result.Held && why == "" {
					continue
				}
				reason := alike(why)
				if g.IsFault() && v == result.Broken {
					reason = groupID(g) // losses differ in their counts only
				}
				if e := entries[reason]; e != nil {
					e.others++
					e.More = "and " + result.Count(float64(e.others)) + " more like it"
					continue
				}
				e := &attention{badge: cellBadge(cell, g.IsFault()), Title: fmt.Sprintf("%s, repetition %d", groupTitle(g), cell.Repetition), Why: cmp.Or(why, "no reason was recorded")}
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

// reasonOf is why a cell has its verdict. Of a fault that held the reason is that
// nothing is lost: told is only what else a reader must know of it.
func reasonOf(c *result.Cell, fault bool) string {
	if !fault || c.Verdict != result.Held {
		return c.Why
	}
	if r := c.Caveats(); r != "" {
		return upperFirst(r) + "."
	}
	return ""
}

// alike takes the figures out of a reason, so that those of one kind are one.
func alike(why string) string {
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' || r == '.' || r == ',' {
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

// selftestEnd is what a self-test comes to, "" for other studies.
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
