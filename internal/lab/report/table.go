package report

import (
	"fmt"
	"html/template"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// table is a table of both forms. Each of its columns says which forms show it, and under what title.
type table struct {
	Title   string  // HTML heading, if the table has its own
	Name    string  // for screen readers
	Class   string  // CSS
	Caption wording // how to read it

	TextColumns, HTMLColumns []column
	Rows                     []row
}

type row struct {
	ID, Class string // HTML anchor and CSS class
	Text      []string
	HTML      []field
}

// add appends a row, and takes the table's columns from its fields.
func (t *table) add(fields ...field) *row {
	var r row
	t.TextColumns, t.HTMLColumns = nil, nil
	for _, f := range fields {
		if f.InText {
			t.TextColumns, r.Text = append(t.TextColumns, f.column), append(r.Text, f.Text)
		}
		if f.InHTML {
			t.HTMLColumns, r.HTML = append(t.HTMLColumns, f.column), append(r.HTML, f)
		}
	}
	t.Rows = append(t.Rows, r)
	return &t.Rows[len(t.Rows)-1]
}

type column struct {
	InText, InHTML bool
	TextTitle      string
	HTMLTitle      []string // lines
	PhoneLabel     string   // replaces the title where a narrow page stacks the fields
	Left           bool     // left-aligned in text, where it may be wrapped
	HeadClass      string   // CSS
}

// col returns a column with its title in each form. A form whose title is empty omits the column.
func col(text, html string) column {
	return column{InText: text != "", InHTML: html != "", TextTitle: text, HTMLTitle: strings.Split(html, "\n"), PhoneLabel: html}
}

// namedCol returns a column of both forms whose title may be any string, such as one from the run.
func namedCol(title string) column {
	return column{InText: true, InHTML: true, TextTitle: title, HTMLTitle: []string{title}, PhoneLabel: title}
}

// field is one value of a row. Text is all that the text form shows; the rest is for HTML.
type field struct {
	column
	Text string

	Main, Small, Versus string // the value, and two kinds of second line
	Mark                string // "simulated" or "real"
	Class, LossClass    string // CSS
	IsLabel, IsLoss     bool   // the row's heading; a count of lost writes
	Indent              bool
	Anchors             []string
	Link, Source        string // an anchor that Main links to; a published source
	Badge               *badge
	Swatch              template.HTML
	BarRem              *float64
	Ratio               *ratioBar
}

func (c column) words(s string) field {
	c.Left = true
	return field{column: c, Text: s, Main: s}
}

func (c column) label(s string) field {
	f := c.words(s)
	f.IsLabel = true
	return f
}

func (c column) number(s string) field {
	c.HeadClass = "n"
	return field{column: c, Text: s, Main: s, Class: "n"}
}

// value shows v's spread only in HTML.
func (c column) value(v cellValue) field { return c.number(v.Main).small(v.Spread) }

// valueAndSpread shows v's spread in both forms.
func (c column) valueAndSpread(v cellValue) field {
	if v.Spread == "" {
		return c.value(v)
	}
	return c.value(v).inText(v.Main + " (" + v.Spread + ")")
}

func (c column) loss(count, class string) field {
	f := c.number(count)
	f.IsLoss, f.LossClass = true, class
	return f
}

func (c column) verdict(b badge) field {
	f := c.words("").inText(b.label())
	f.Badge = &b
	return f
}

func (f field) inText(s string) field { f.Text = s; return f }
func (f field) small(s string) field  { f.Small = s; return f }
func (f field) class(s string) field  { f.Class = s; return f }
func (f field) leftInText() field     { f.Left = true; return f }

// marked adds whether the row is simulated: a tilde in text, a tag in HTML.
func (f field) marked(mark string) field {
	f.Text, f.Mark = f.Text+tilde(mark), mark
	return f
}

// published sets a figure apart that others measured.
func (f field) published() field {
	f.Class = strings.TrimSpace(f.Class + " elsewhere")
	f.HeadClass = f.Class
	return f
}

// when omits the column unless shown is set. All rows of a table must agree on that.
func (f field) when(shown bool) field {
	f.InText, f.InHTML = f.InText && shown, f.InHTML && shown
	return f
}

// setupField and diskField start most rows. HTML shows the disk below the setup, and text beside it.
func setupField(setup, disk, mark string) field {
	return col("setup", "Setup\non disk").label(setup).small(disk + ", " + mark)
}

func diskField(disk, mark string) field { return col("disk", "").words(disk).marked(mark) }

// cellValue is a figure and its spread across repetitions ("" for one).
type cellValue struct{ Main, Spread string }

func valueOf(s result.Spread, ok bool, format func(float64) string) cellValue {
	if !ok {
		return cellValue{Main: "–"}
	}
	v := cellValue{Main: format(s.Median)}
	if lo, hi := format(s.Min), format(s.Max); s.N > 1 && lo != hi {
		v.Spread = lo + "–" + hi
	}
	return v
}

func figure(g *result.Group, metric string) cellValue {
	s, ok := g.Spread(metric)
	return valueOf(s, ok, result.Figure)
}

// mark tells simulated numbers from real ones wherever they are printed.
func mark(simulated bool) string {
	if simulated {
		return "simulated"
	}
	return "real"
}

// tilde marks simulated rows.
func tilde(mark string) string {
	if mark == "simulated" {
		return " ~"
	}
	return ""
}

// metricName writes a metric's name for people, its unit in brackets.
func metricName(name string) string {
	for _, u := range []struct{ suffix, unit string }{
		{"_ms", "ms"}, {"_pct", "%"}, {"_mb", "MB"}, {"_bytes", "bytes"}, {"_s", "s"},
	} {
		if base, ok := strings.CutSuffix(name, u.suffix); ok {
			return fmt.Sprintf("%s (%s)", strings.ReplaceAll(base, "_", " "), u.unit)
		}
	}
	return strings.ReplaceAll(name, "_", " ")
}

// tildeIfMixed marks the rows of a short answer. If all are simulated, its banner says so instead.
func tildeIfMixed(mark string, mixed bool) string {
	if !mixed {
		return ""
	}
	return tilde(mark)
}
