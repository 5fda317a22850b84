// Package report turns a run into something a person can decide from: one
// self-contained HTML page, or text for a terminal. Both say the same; see
// DESIGN.md for what they must never do.
package report

import (
	"io"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// HTML writes the run as one HTML page. It asks for nothing from anywhere, needs
// no script, and escapes every word of the run. The error is w's, or that of a
// run that cannot be shown.
func HTML(w io.Writer, run *result.Run) error { return render(w, "page", newPage(run)) }

// TextOptions say what the terminal can do.
type TextOptions struct {
	Width int  // columns; 0 means 100, and no more than 100 are used
	Color bool // colours and bold; false where the output is no terminal
}

// Text writes the run for a terminal: the same verdicts and figures as HTML,
// within 100 columns, without the charts.
func Text(w io.Writer, run *result.Run, opt TextOptions) error {
	t := newText(opt)
	t.page(newPage(run))
	return t.flush(w)
}

// Short writes the short answer for a terminal: one table, one conclusion and the
// notes needed to read them. Other measurements get one sentence per setup.
func Short(w io.Writer, run *result.Run, opt TextOptions) error {
	groups := result.Groups(run)
	p := newSummaryPage(run, groups)
	t := newText(opt)
	t.line("")
	t.banners(p)
	if p.Reproduction != nil {
		t.reproduction(p)
		return t.flush(w)
	}
	if t.shortStorage(run, groups) {
		t.line("")
		return t.flush(w)
	}
	t.archive(p)
	t.headline(p)
	p.Verdicts = slices.DeleteFunc(p.Verdicts, func(v verdict) bool { return p.Headline.row(v.Title) != nil || p.inArchiveTables(v.Title) })
	if len(p.Verdicts) > 0 || p.Empty {
		t.verdicts(p)
	}
	t.grids(metricGrids(groups, nil, func(g *result.Group) bool {
		return !g.IsFault() && !isStorage(g.Experiment) && !isArchiveGroup(*g) && g.Experiment != result.StandbyReads
	}))
	t.line("")
	return t.flush(w)
}

// HTMLCell writes a page of one cell, found by FindCell's names.
func HTMLCell(w io.Writer, run *result.Run, name string) error {
	c, id, err := FindCell(run, name)
	if err != nil {
		return err
	}
	return render(w, "cell", newCellPage(run, c, id))
}

// TextCell writes one cell for a terminal.
func TextCell(w io.Writer, run *result.Run, name string, opt TextOptions) error {
	c, id, err := FindCell(run, name)
	if err != nil {
		return err
	}
	t := newText(opt)
	t.cell(newCellPage(run, c, id))
	return t.flush(w)
}
