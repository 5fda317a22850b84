package report

import (
	"fmt"
	"image/color"
	"io"
	"slices"
	"strings"

	"charm.land/lipgloss/v2"
	lgtable "charm.land/lipgloss/v2/table"
)

const (
	maxTextWidth = 100
	minTextWidth = 40
)

// renderText prints an outline. It decides only line breaks, column widths and colours.
func renderText(w io.Writer, o *outline, opt TextOptions) error {
	width := opt.Width
	if width <= 0 || width > maxTextWidth {
		width = maxTextWidth
	}
	t := &text{width: max(width, minTextWidth), color: opt.Color}
	for _, b := range o.blocks {
		switch b := b.(type) {
		case title:
			t.line(t.bold(plain(string(b))))
		case heading:
			t.heading(string(b))
		case blankLine:
			t.line("")
		case paragraph:
			t.wrapped(b.first, b.rest, b.text)
		case badge:
			t.line(t.paint(b, b.label()))
		case verdictLine:
			t.verdictLine(b)
		case []tally:
			t.tally(b)
		case table:
			t.table(b)
		default:
			return fmt.Errorf("write the report: unknown block %T", b)
		}
	}
	if _, err := io.WriteString(w, strings.TrimLeft(t.b.String(), "\n")); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

// text is the state of the text renderer.
type text struct {
	b     strings.Builder
	width int
	color bool
}

// verdictLine gives the badge a column of its own, so that verdicts line up.
func (t *text) verdictLine(v verdictLine) {
	const badgeWidth = 11
	prefix := t.paint(v.badge, pad(v.label(), badgeWidth))
	for _, l := range wrap(v.text, t.width-badgeWidth-1) {
		t.line(prefix + " " + l)
		prefix = pad("", badgeWidth)
	}
}

func (t *text) tally(counts []tally) {
	line, used := t.bold("Setups:"), len("Setups:")
	for i, n := range counts {
		count, end := fmt.Sprintf(" %d ", n.N), ","
		if i == len(counts)-1 {
			end = ""
		}
		width := lipgloss.Width(count + n.label() + end)
		if used+width > t.width {
			t.line(line)
			line, used = "", 0
		}
		used += width
		line += count + t.paint(n.badge, n.label()) + end
	}
	t.line(line)
}

// table prints a table that has rows and text columns. To fit the width, it wraps
// the left-aligned columns. If that is not enough, it prints each row as a list.
func (t *text) table(source table) {
	if len(source.Rows) == 0 || len(source.TextColumns) == 0 {
		return
	}
	t.line("")
	if source.Caption.Text != "" {
		t.wrapped("", "", source.Caption.Text)
	}
	isLeft := func(col int) bool { return source.TextColumns[col].Left }
	var headers []string
	for _, c := range source.TextColumns {
		headers = append(headers, plain(c.TextTitle))
	}
	rows := make([][]string, len(source.Rows))
	for i, r := range source.Rows {
		for _, value := range r.Text {
			rows[i] = append(rows[i], plainLines(value))
		}
	}
	fitted := rows
	widths := map[int]int{} // of the columns that had to be narrowed
	out := t.render(headers, rows, isLeft)
	for lipgloss.Width(out) > t.width {
		col, width := widestLeft(fitted, isLeft)
		if col < 0 {
			break
		}
		excess := lipgloss.Width(out) - t.width
		widths[col] = max(narrowest, width-max(1, excess/2)) // half at a time, to spread the wrapping over the columns
		fitted = narrowed(rows, widths)
		out = t.render(headers, fitted, isLeft)
	}
	if lipgloss.Width(out) > t.width {
		t.records(headers, rows)
		return
	}
	for _, l := range strings.Split(out, "\n") {
		t.line(strings.TrimRight(l, " "))
	}
}

func (t *text) render(headers []string, rows [][]string, isLeft func(col int) bool) string {
	return lgtable.New().Headers(headers...).Rows(rows...).
		Border(lipgloss.NormalBorder()).BorderTop(false).BorderBottom(false).BorderLeft(false).BorderRight(false).BorderColumn(false).
		StyleFunc(func(row, col int) lipgloss.Style {
			s := lipgloss.NewStyle()
			if col < len(headers)-1 {
				s = s.PaddingRight(2)
			}
			if !isLeft(col) {
				s = s.Align(lipgloss.Right)
			}
			if row == lgtable.HeaderRow && t.color {
				s = s.Bold(true)
			}
			return s
		}).String()
}

// narrowest is the least width to which a column is wrapped.
const narrowest = 9

// widestLeft returns the widest left-aligned column that can still be wrapped, or -1. Figures are never wrapped.
func widestLeft(rows [][]string, isLeft func(col int) bool) (best, width int) {
	best, width = -1, narrowest
	for col := range rows[0] {
		if !isLeft(col) {
			continue
		}
		for _, r := range rows {
			if w := lipgloss.Width(r[col]); w > width {
				best, width = col, w
			}
		}
	}
	return best, width
}

// narrowed breaks the lines of some columns so that they fit their widths.
func narrowed(rows [][]string, widths map[int]int) [][]string {
	out := make([][]string, len(rows))
	for i, r := range rows {
		out[i] = slices.Clone(r)
		for col, width := range widths {
			var lines []string
			for _, l := range strings.Split(r[col], "\n") {
				lines = append(lines, wrapAt(l, width)...)
			}
			out[i][col] = strings.Join(lines, "\n")
		}
	}
	return out
}

// records writes the rows one below the other, for a terminal that is too narrow.
func (t *text) records(headers []string, rows [][]string) {
	for i, r := range rows {
		if i > 0 {
			t.line("")
		}
		for j, v := range r {
			if v != "" {
				t.wrapped("  ", "    ", headers[j]+": "+v)
			}
		}
	}
}

func (t *text) heading(s string) {
	t.line("")
	for _, l := range wrap(s, t.width) {
		t.line(t.bold(l))
	}
}

func (t *text) line(s string) {
	t.b.WriteString(s)
	t.b.WriteByte('\n')
}

// wrapped writes a paragraph with a prefix for its first and for its other lines.
func (t *text) wrapped(first, rest, s string) {
	prefix := first
	for _, l := range wrap(s, t.width-max(lipgloss.Width(first), lipgloss.Width(rest))) {
		t.line(prefix + l)
		prefix = rest
	}
}

func (t *text) bold(s string) string {
	if !t.color {
		return s
	}
	return lipgloss.NewStyle().Bold(true).Render(s)
}

// paint colours s like the badge, if colour is enabled.
func (t *text) paint(b badge, s string) string {
	if !t.color {
		return s
	}
	c := map[string]color.Color{"held": lipgloss.Cyan, "broken": lipgloss.Red, "unknown": lipgloss.Yellow,
		"lossy": lipgloss.Magenta, "invalid": lipgloss.Yellow}[b.Class]
	if c == nil {
		return s
	}
	return lipgloss.NewStyle().Bold(true).Foreground(c).Render(s)
}
