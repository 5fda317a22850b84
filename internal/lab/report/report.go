// Package report turns a run into something a person can decide from: one
// self-contained HTML page, or text for a terminal. Both say the same; see
// DESIGN.md for what they must never do.
package report

import (
	"io"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// HTML writes the run as one HTML page. It asks for nothing from anywhere, needs
// no script, and escapes every word of the run. The error is w's, or that of a
// run that cannot be shown.
func HTML(w io.Writer, run *result.Run) error { return renderHTML(w, "page", newContent(run)) }

// TextOptions say what the terminal can do.
type TextOptions struct {
	Width int  // columns; 0 means 100, and no more than 100 are used
	Color bool // colours and bold; false where the output is no terminal
}

// Text writes the run for a terminal: the same verdicts and figures as HTML,
// within 100 columns, without the charts.
func Text(w io.Writer, run *result.Run, opt TextOptions) error {
	return renderText(w, fullOutline(newContent(run)), opt)
}

// Short writes the short answer for a terminal: one table, one conclusion and the
// notes needed to read them. Other measurements get one sentence per setup.
func Short(w io.Writer, run *result.Run, opt TextOptions) error {
	return renderText(w, shortOutline(run), opt)
}

// HTMLCell writes a page of one cell, found by FindCell's names.
func HTMLCell(w io.Writer, run *result.Run, name string) error {
	c, id, err := FindCell(run, name)
	if err != nil {
		return err
	}
	return renderHTML(w, "cell", newCellContent(run, c, id))
}

// TextCell writes one cell for a terminal.
func TextCell(w io.Writer, run *result.Run, name string, opt TextOptions) error {
	c, id, err := FindCell(run, name)
	if err != nil {
		return err
	}
	return renderText(w, cellOutline(newCellContent(run, c, id)), opt)
}
