package report

import (
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// glue keeps a figure and its unit together.
var glue = regexp.MustCompile(`(\d) (%|ms\b|s\b|min\b|×)`)

const nbsp = "\u00a0"

func glued(s string) string { return glue.ReplaceAllString(s, "$1"+nbsp+"$2") }

// wrap breaks s into one or more lines of at most width columns. It keeps a figure with its unit.
func wrap(s string, width int) []string { return wrapAt(s, max(width, 10)) }

func wrapAt(s string, width int) []string {
	s = glued(strings.Join(strings.Fields(plain(s)), " "))
	var words []string
	for word := range strings.SplitSeq(s, " ") {
		words = append(words, strings.Split(ansi.Hardwrap(word, width, true), "\n")...)
	}
	lines := termtext.Fill(words, width, "")
	for i := range lines {
		lines[i] = strings.ReplaceAll(lines[i], nbsp, " ")
	}
	return lines
}

// plain removes control characters, because a run's text is untrusted.
func plain(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' {
			return ' '
		}
		if unicode.IsControl(r) || unicode.Is(unicode.Cf, r) {
			return -1
		}
		return r
	}, strings.ToValidUTF8(s, "�"))
}

// plainLines is plain, with line breaks kept.
func plainLines(s string) string {
	parts := strings.Split(s, "\n")
	for i := range parts {
		parts[i] = plain(parts[i])
	}
	return strings.Join(parts, "\n")
}

func pad(s string, width int) string {
	return s + strings.Repeat(" ", max(0, width-lipgloss.Width(s)))
}

func lowerFirst(s string) string {
	first, n := utf8.DecodeRuneInString(s)
	if next, _ := utf8.DecodeRuneInString(s[n:]); n == 0 || unicode.IsUpper(next) {
		return s // nothing, or VACUUM
	}
	return string(unicode.ToLower(first)) + s[n:]
}
