package report

import (
	"bufio"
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

func newText(opt TextOptions) *text {
	width := opt.Width
	if width <= 0 || width > maxTextWidth {
		width = maxTextWidth
	}
	return &text{width: max(width, minTextWidth), color: opt.Color}
}

// text is a report under construction.
type text struct {
	b     strings.Builder
	width int
	color bool
}

// table draws rows below a caption; the first left columns and those named in
// also are left-aligned, the others hold numbers and stand right.
func (t *text) table(caption string, headers []string, rows [][]string, left int, also ...int) {
	if len(rows) == 0 {
		return
	}
	t.line("")
	if caption != "" {
		t.wrapped("", "", caption)
	}
	isLeft := func(col int) bool { return col < left || slices.Contains(also, col) }
	for i := range rows {
		for j := range rows[i] {
			rows[i][j] = plainLines(rows[i][j])
		}
	}
	for i := range headers {
		headers[i] = plain(headers[i])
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
		widths[col] = max(narrowest, width-max(1, excess/2)) // by halves, so that no one column pays for all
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

// narrowest is how far a column of words is broken up to make a table fit.
const narrowest = 9

// widestLeft is the widest column of words that can still be broken up and its
// width, -1 if none can. Figures are never broken.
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

// paint colours a verdict where that is allowed; its word and symbol say it anyway.
func (t *text) paint(b badge, s string) string {
	if !t.color {
		return s
	}
	c := map[string]color.Color{"held": lipgloss.Cyan, "broken": lipgloss.Red, "unknown": lipgloss.Yellow, "lossy": lipgloss.Magenta, "invalid": lipgloss.Yellow}[b.Class]
	if c == nil {
		return s
	}
	return lipgloss.NewStyle().Bold(true).Foreground(c).Render(s)
}

func (t *text) flush(w io.Writer) error {
	out := bufio.NewWriter(w)
	if _, err := out.WriteString(strings.TrimLeft(t.b.String(), "\n")); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	if err := out.Flush(); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}
