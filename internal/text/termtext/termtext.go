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
	s = Clean(s)
	for ; maxLines > 1 && ansi.StringWidth(s) > Width; maxLines-- {
		line := ansi.Truncate(s, Width, "")
		if i := strings.LastIndexByte(line, ' '); i > len(line)/2 {
			line = line[:i]
		}
		b.WriteString(line + "\n")
		s = "  " + strings.TrimLeft(s[len(line):], " ")
	}
	return b.String() + ansi.Truncate(s, Width, "…") + "\n"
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
