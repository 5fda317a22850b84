// Package termtext fits untrusted text into a fixed number of terminal lines and columns.
package termtext

import (
	"strings"
	"unicode"

	"github.com/charmbracelet/x/ansi"
)

// Width is the widest line, in terminal columns.
const Width = 100

// Clean turns white space into spaces and drops other unprintable characters.
func Clean(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return ' '
		case !unicode.IsPrint(r):
			return -1
		}
		return r
	}, s)
}

// Fit cleans s and wraps it at spaces into at most maxLines newline-terminated lines.
// Continuation lines are indented. An ellipsis marks text that was cut.
func Fit(s string, maxLines int) string {
	var b strings.Builder
	const lookAhead = 10 * Width // bytes; measuring all the rest for each line would take quadratic time
	var indent string
	for s = Clean(s); maxLines > 1; maxLines-- {
		head := indent + s[:min(len(s), lookAhead)]
		if ansi.StringWidth(head) <= Width {
			break
		}
		line := ansi.Truncate(head, Width, "")
		if i := strings.LastIndexByte(line, ' '); i > len(line)/2 {
			line = line[:i]
		}
		b.WriteString(line + "\n")
		s, indent = strings.TrimLeft(s[len(line)-len(indent):], " "), "  "
	}
	return b.String() + ansi.Truncate(indent+s, Width, "…") + "\n"
}

// Tail cleans s and keeps at most its last width columns, which suits paths.
func Tail(s string, width int) string {
	s = Clean(s)
	if over := ansi.StringWidth(s) - width; over > 0 {
		// One column for the ellipsis, one for a wide character at the cut.
		return ansi.TruncateLeft(s, over+2, "…")
	}
	return s
}

// Fill joins words into lines of at most width columns. Later lines start with indent. Unlike
// ansi.Wrap, it never breaks at a hyphen, which would split a flag or a name.
func Fill(words []string, width int, indent string) (lines []string) {
	for _, word := range words {
		if last := len(lines) - 1; last < 0 {
			lines = append(lines, word)
		} else if ansi.StringWidth(lines[last])+1+ansi.StringWidth(word) > width {
			lines = append(lines, indent+word)
		} else {
			lines[last] += " " + word
		}
	}
	return lines
}
