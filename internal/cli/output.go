package cli

import (
	"encoding/json"
	"io"
	"regexp"
	"strings"
)

// printResult prints value as JSON, or through text.
func printResult[T any](env Env, asJSON bool, value T, text func(io.Writer, T)) error {
	if !asJSON {
		text(env.Stdout, value)
		return nil
	}
	return printJSON(env.Stdout, value)
}

// printJSONOrText is printResult for text that is already formatted.
func printJSONOrText[T any](w io.Writer, asJSON bool, value T, text string) error {
	if !asJSON {
		_, err := io.WriteString(w, text)
		return infraError(err)
	}
	return printJSON(w, value)
}

func printJSON[T any](w io.Writer, value T) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return infraError(encoder.Encode(value))
}

const helpWidth = 100

// fill joins words into lines of at most width columns. Later lines start with indent.
func fill(words []string, width int, indent string) (lines []string) {
	for _, word := range words {
		if last := len(lines) - 1; last < 0 {
			lines = append(lines, word)
		} else if len(lines[last])+1+len(word) > width {
			lines = append(lines, indent+word)
		} else {
			lines[last] += " " + word
		}
	}
	return lines
}

var (
	prose     = regexp.MustCompile(`(?m)^\S.*(\n\S.*)*`)
	proseWord = regexp.MustCompile("(`[^`]*`|\\S)+")
)

// wrapParagraphs refills the paragraphs that are too wide. Indented lines stay as they are.
func wrapParagraphs(text string) string {
	return prose.ReplaceAllStringFunc(text, func(paragraph string) string {
		if widest(paragraph) <= helpWidth {
			return paragraph
		}
		return strings.Join(fill(proseWord.FindAllString(strings.ReplaceAll(paragraph, "\n", " "), -1), helpWidth, ""), "\n")
	})
}

func widest(text string) (columns int) {
	for line := range strings.SplitSeq(text, "\n") {
		columns = max(columns, len([]rune(line)))
	}
	return columns
}

func bulletList(title string, lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return "\n" + title + ":\n  - " + strings.Join(lines, "\n  - ") + "\n"
}

// columns aligns cells; an empty one is a dash.
func columns(rows [][]string) string {
	width := make([]int, len(rows[0]))
	for _, r := range rows {
		for i := range r {
			if r[i] == "" {
				r[i] = "-"
			}
			width[i] = max(width[i], len(r[i]))
		}
	}
	var b strings.Builder
	for _, r := range rows {
		line := ""
		for i, c := range r {
			line += c + strings.Repeat(" ", width[i]-len(c)+2)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// optionalTable omits a table that has only its header.
func optionalTable(rows [][]string) string {
	if len(rows) == 1 {
		return ""
	}
	return "\n" + columns(rows)
}
