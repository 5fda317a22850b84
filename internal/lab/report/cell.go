package report

import (
	"fmt"
	"html/template"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// FindCell returns a cell and its anchor. name is an anchor (cell-…, with or without #) or a
// number in the study's plan. If several cells have that number, the error lists them.
func FindCell(run *result.Run, name string) (*result.Cell, string, error) {
	groups := result.Groups(run)
	ids := newCellIDs(groups)
	name = strings.TrimPrefix(name, "#")
	number, err := strconv.Atoi(name)
	byNumber := err == nil
	var found []*result.Cell
	var names []string
	for i := range groups {
		for _, c := range groups[i].Cells {
			hasNumber := byNumber && number > 0 && c.Planned == number
			if id := ids[c]; hasNumber || id == name || id == "cell-"+name {
				found, names = append(found, c), append(names, id)
			}
		}
	}
	switch len(found) {
	case 1:
		return found[0], names[0], nil
	case 0:
		if byNumber {
			return nil, "", fmt.Errorf("the run has no cell %d: `holdfast lab report DIR --json` lists them, each with its number (planned)", number)
		}
		return nil, "", fmt.Errorf("the run has no cell %q: give its number in the plan, or the part after # of a link in report.html", name)
	}
	const shown = 3
	rest := ""
	if len(names) > shown {
		rest = fmt.Sprintf(" and %d more", len(names)-shown)
	}
	return nil, "", fmt.Errorf("cell %d has %d measurements: choose one of %s%s", number, len(names), strings.Join(names[:min(shown, len(names))], ", "), rest)
}

// cellContent is everything about one cell.
type cellContent struct {
	badge
	ID, Title, Mark       string
	Study, Command        string
	Simulation            *banner
	Started               string
	Why, Promise          string
	Params                []pair
	Fault                 *faultCell
	Chart                 template.HTML
	Timelines             *faultTimelines
	PhaseLegend, Legend   []legendEntry
	Parts                 []partsChart
	PartsLegend           []legendEntry
	CCDFs                 []ccdf
	DiskCharts            []diskChart
	Metrics               []pair
	Evidence              string
	Environment, Versions []pair
	SimulatedHow          []string
	NotProven             []string
}

func newCellContent(run *result.Run, c *result.Cell, id string) *cellContent {
	one := *run
	one.Cells = []result.Cell{*c}
	one.Skipped, one.Comparisons, one.Noise, one.Summary = nil, nil, nil, nil
	groups := result.Groups(&one)
	g := &groups[0]
	p := &cellContent{
		badge: cellBadge(c, g.IsFault()), ID: id, Title: fmt.Sprintf("%s, repetition %d", groupTitle(g), c.Repetition), Mark: mark(c.Simulated),
		Simulation: newBanner(kindOf(&one), simulatedOn(run, groups)), Study: run.Study, Command: run.Command, Why: c.Why, Promise: c.Promise.Words(),
	}
	p.Started, _ = when(run)
	for _, name := range sorted(c.Params) {
		p.Params = append(p.Params, pair{strings.ReplaceAll(name, "_", " "), result.ParamText(c.Params[name])})
	}
	for _, name := range sorted(c.Metrics) {
		p.Metrics = append(p.Metrics, pair{metricName(name), result.Figure(c.Metrics[name])})
	}
	if g.IsFault() {
		f := newFaultGroup(g, cellIDs{g.Cells[0]: id}, "", false)
		p.Fault, p.Chart, p.Timelines, p.Evidence = &f.Cells[0], f.Chart, f.Timelines, f.Evidence
		if f.Timelines != nil {
			f.Timelines.Caption = "Timeline."
		}
		p.PhaseLegend, p.Legend = phaseLegend([]faultGroup{f}), fateLegend()
		p.CCDFs = faultCCDFs(groups)
	}
	p.Parts = partsCharts(groups)
	p.PartsLegend = partsLegend(p.Parts)
	if p.Fault == nil {
		p.CCDFs = newCCDFs(p.Title, map[bool]string{true: "commits", false: "operations"}[c.Experiment == "commit"], []*result.Group{g})
	}
	p.DiskCharts = diskCharts(groups)
	p.Environment, p.Versions = environment(run), versions(&one)
	p.SimulatedHow, p.NotProven = simulatedHow(&one, groups), append(placeCaveats(run), notProven(&one, groups)...)
	p.NotProven = slices.Insert(p.NotProven, 0, "This is a single repetition. See the report of the whole run for variance and comparisons.")
	return p
}
