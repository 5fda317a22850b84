package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/published"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// page is everything that either report shows, in the order in which it shows it.
type page struct {
	Study, Command, Seed    string
	Started, Took           string
	Warnings                []string // what a reader must know before any figure
	Headline                *headline
	Archive                 []archiveTable
	Cells                   string
	Kind                    string // "simulated", "real" or "mixed"
	Empty                   bool
	SelftestEnd             string
	Tally                   []tally
	Verdicts                []verdict
	Attention               []attention
	Overview                overview
	Commits                 []commitRow // every number of clients, when there is more than one
	Faults                  []faultRow  // every fault group, when a setup has more than one
	Others                  []grid
	Modes                   []grid
	Reproduction            *reproduction // nil unless the study repeats a publication
	Timelines               []grid
	Place, SimulatedOn      string
	RoundTrips              []roundTripRow
	Ladders                 []ladder
	Comparisons             []comparisonRow
	MainComparisons         comparisonTable
	MoreComparisons         *comparisonTable // nil when the first table has them all
	Noise                   []string
	Published               []publishedRow
	Sources                 []published.Source
	Dots                    []dotPlot
	Parts                   []partsChart
	PartsLegend             []legendEntry
	Storage                 *storageSection // nil where no study of storage ran
	DiskCharts              []diskChart
	Costs                   []costRow
	OpenLoops               []openRow
	CommitCells             []commitCell // every repetition, with its anchor
	PhaseLegend             []legendEntry
	CCDFs, FaultCCDFs       []ccdf
	Groups                  []faultGroup
	Legend                  []legendEntry // of the strips of ids
	Environment, Versions   []pair
	Skipped                 []result.Skipped
	ManualNote              string
	SimulatedHow, NotProven []string

	textOthers []grid // Others without the storage experiments, which have too many metrics
}

// newSummaryPage fills in what the short answer needs.
func newSummaryPage(run *result.Run, groups []result.Group) *page {
	p := &page{
		Study: run.Study, Command: run.Command, Seed: fmt.Sprint(run.Seed), Headline: newHeadline(run, groups),
		Cells: cellsText(run), Empty: len(run.Cells) == 0, Skipped: run.Skipped,
		Kind: kindOf(run), Archive: archiveTables(groups),
		Place: placeLine(run), SimulatedOn: simulatedOn(run, groups), Warnings: placeCaveats(run), Timelines: timelines(groups),
	}
	if reproducesPublication(run) {
		p.Reproduction, p.Modes = newReproduction(run, groups, p.Headline), modeGrids(groups)
	}
	p.Started, p.Took = when(run)
	if run.Finished == "" {
		p.Warnings = append(p.Warnings, "This run did not finish: it was interrupted or is still running. Only completed cells are shown.")
	}
	if factsOf(groups).processKill {
		p.Warnings = append(p.Warnings, "This was a process kill, not a power cut. It tests failover, but unflushed data survives a kill, and peers may notice it sooner than a dead host.")
	}
	p.Warnings = append(p.Warnings, failedTransactions(groups)...)
	if line := selftestLine(run); line != "" && p.Reproduction == nil { // its conclusion names the controls
		p.Warnings = append(p.Warnings, line)
	}
	p.SelftestEnd = selftestEnd(run)
	p.verdicts(run, groups)
	return p
}

// failedTransactions warns once for each of the user's scripts of which 1 % or more failed in some cell.
func failedTransactions(groups []result.Group) (warnings []string) {
	worst := map[string]float64{}
	for _, g := range groups {
		script := result.ParamText(g.Params["script"])
		for _, c := range g.Usable() {
			var done, failed float64
			for _, s := range c.Series {
				done, failed = done+float64(s.Acked), failed+float64(s.Refused)
			}
			if script != "" && failed > 0 && failed >= (done+failed)/100 {
				worst[script] = max(worst[script], 100*failed/(done+failed))
			}
		}
	}
	for _, script := range sorted(worst) {
		warnings = append(warnings, fmt.Sprintf("Up to %.0f %% of the transactions of %s ended in a serialization failure or a deadlock. The figures count only the others.",
			worst[script], script))
	}
	return warnings
}

func newPage(run *result.Run) *page {
	groups := result.Groups(run)
	ids := newCellIDs(groups)
	p := newSummaryPage(run, groups)
	p.attention(groups, ids)
	p.Overview = newOverview(groups)
	p.Commits = commitRows(groups)
	p.Faults = faultRows(groups)
	p.Others = metricGrids(groups, ids, func(*result.Group) bool { return true })
	p.textOthers = metricGrids(groups, ids, func(g *result.Group) bool { return !isStorage(g.Experiment) })
	p.RoundTrips = roundTripRows(groups, ids)
	p.Ladders = ladders(groups, ids)
	p.Comparisons = comparisonRows(run)
	p.Noise = noiseLines(run)
	p.Published, p.Sources = publishedFor(groups, p.Comparisons)
	main, more := splitComparisons(p.Comparisons)
	if p.MainComparisons = main; len(more.Rows) > 0 {
		p.MoreComparisons = &more
	}
	p.Dots = dotPlots(groups, run.Noise)
	if p.Parts = partsCharts(groups); len(p.Parts) > 0 {
		p.PartsLegend = partsLegend(p.Parts)
	}
	p.Storage = newStorageSection(run, groups)
	if p.Storage != nil && len(p.Storage.Comparisons) > 0 && !slices.ContainsFunc(p.Sources, func(s published.Source) bool { return s.Ref == "N" }) {
		p.Sources = append(p.Sources, sourcesOf(map[string]bool{"N": true})...)
	}
	p.DiskCharts = diskCharts(groups)
	p.Costs, p.OpenLoops = costRows(groups), openRows(groups)
	p.CommitCells = commitCells(groups, ids)
	p.CCDFs, p.FaultCCDFs = ccdfs(groups), faultCCDFs(groups)
	p.Groups = faultGroups(run, groups, ids)
	p.PhaseLegend = phaseLegend(p.Groups)
	p.Legend = fateLegend()
	p.Environment = environment(run)
	p.Versions = versions(run)
	if factsOf(groups).operator {
		p.ManualNote = manualNote
	}
	p.SimulatedHow = simulatedHow(run, groups)
	p.NotProven = notProven(run, groups)
	return p
}

// kindOf tells whether the run's numbers are simulated, real, or some of both.
func kindOf(run *result.Run) string {
	simulated := 0
	for i := range run.Cells {
		if run.Cells[i].Simulated {
			simulated++
		}
	}
	switch {
	case len(run.Cells) == 0:
		return mark(run.Simulated)
	case simulated == 0:
		return "real"
	case simulated == len(run.Cells):
		return "simulated"
	}
	return "mixed"
}

func when(run *result.Run) (started, took string) {
	t, err := time.Parse(time.RFC3339Nano, run.Started)
	if err != nil {
		return run.Started, ""
	}
	started = t.UTC().Format("2 January 2006, 15:04 UTC")
	if end, err := time.Parse(time.RFC3339Nano, run.Finished); err == nil && end.After(t) {
		took = result.Duration(float64(end.Sub(t).Milliseconds()))
	}
	return started, took
}

// cellsText counts the cells as the study's plan does, and the measurements that
// came of them where that is another number.
func cellsText(run *result.Run) string {
	planned, all := result.Planned(run), len(run.Cells)
	text := result.Count(float64(planned)) + " cells"
	if planned == 1 {
		text = "1 cell"
	}
	if all != planned {
		text += ", " + result.Count(float64(all)) + " measurements"
	}
	return text
}

// groupTitle names a group in full.
func groupTitle(g *result.Group) string {
	parts := []string{result.On(g.Setup, g.Params), g.Experiment}
	if cond := g.Conditions(); cond != "" {
		parts = append(parts, cond)
	}
	return strings.Join(parts, ", ")
}

func upperFirst(s string) string {
	for i, r := range s {
		if i == 0 {
			return strings.ToUpper(string(r)) + s[len(string(r)):]
		}
	}
	return s
}
