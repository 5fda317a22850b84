package report

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// shortOutline builds the short answer: the first tables of the full report, and a verdict for each setup that they omit.
func shortOutline(run *result.Run) *outline {
	groups := result.Groups(run)
	c := newSummary(run, groups)
	o := &outline{}
	o.banners(c)
	if c.Reproduction != nil {
		o.reproduction(c.Reproduction)
		return o
	}
	if covered := o.shortStorage(run, groups); !covered {
		o.archive(c.Archive)
		o.headline(c.Headline)
		c.Verdicts = slices.DeleteFunc(c.Verdicts, func(v verdict) bool { return c.hasAnswerRow(v.Title) })
		if len(c.Verdicts) > 0 || c.NoResults != "" {
			o.verdicts(c)
		}
		o.tables(gridTables(metricGrids(groups, nil, func(g *result.Group) bool {
			hasOwnTable := g.IsFault() || isStorage(g.Experiment) || isArchiveGroup(*g) || g.Experiment == result.StandbyReads
			return !hasOwnTable
		})))
	}
	o.add(blankLine{})
	return o
}

// hasAnswerRow reports whether the headline or an archive table has a row for a setup on a disk.
func (c *content) hasAnswerRow(id string) bool {
	return c.Headline.row(id) != nil || slices.ContainsFunc(c.Archive, func(t archiveTable) bool { return slices.Contains(t.setups, id) })
}

// shortStorage compares the disks once for each experiment. It reports whether that covers every setup.
func (o *outline) shortStorage(run *result.Run, groups []result.Group) (covered bool) {
	var first []result.Group
	loads := map[string]string{}
	for _, g := range groups {
		if isStorage(g.Experiment) && loadOf(&g) == cmp.Or(loads[g.Experiment], loadOf(&g)) {
			loads[g.Experiment] = loadOf(&g)
			first = append(first, g)
		}
	}
	s := newStorageSection(run, first)
	if s == nil || len(s.Comparisons) == 0 {
		return false
	}
	o.diskComparisons(s)
	o.bullets(s.Notes...)
	if more := len(groups) - len(first); more > 0 {
		o.bullets("The full report has " + countOf(float64(more), "more measurement", "more measurements") + ".")
	}
	needsAttention := func(g result.Group) bool { return !isStorage(g.Experiment) || g.Verdict() != result.Held }
	return len(first) == 2*len(s.Comparisons) && !slices.ContainsFunc(groups, needsAttention)
}
