// Package report presents a run as one HTML page, or as text for a terminal. content.go builds
// what a report says, and render_html.go and render_text.go only print it. See DESIGN.md.
package report

import (
	"io"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// HTML writes the run as one self-contained page, which has no script and makes no request.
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
