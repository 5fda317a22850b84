package report

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// shortStorage compares the disks once for each experiment. It reports whether that covers every setup.
func (t *text) shortStorage(run *result.Run, groups []result.Group) (covered bool) {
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
	t.diskComparisons(s.Comparisons)
	for _, n := range s.Notes {
		t.wrapped("- ", "  ", n)
	}
	if more := len(groups) - len(first); more > 0 {
		t.wrapped("- ", "  ", "The full report has "+countOf(float64(more), "more measurement", "more measurements")+".")
	}
	needsAttention := func(g result.Group) bool { return !isStorage(g.Experiment) || g.Verdict() != result.Held }
	return len(first) == 2*len(s.Comparisons) && !slices.ContainsFunc(groups, needsAttention)
}

// inArchiveTables reports whether a setup on a disk has a row in them.
func (p *page) inArchiveTables(id string) bool {
	return slices.ContainsFunc(p.Archive, func(t archiveTable) bool {
		return slices.ContainsFunc(t.Rows, func(r archiveRow) bool { return r.id == id })
	})
}
