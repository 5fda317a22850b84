package command

import (
	"encoding/json"
	"io"
	"regexp"
	"strings"

	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// PrintResult prints value as JSON, or through text.
func PrintResult[T any](env Env, asJSON bool, value T, text func(io.Writer, T)) error {
	if !asJSON {
		text(env.Stdout, value)
		return nil
	}
	return PrintJSON(env.Stdout, value)
}

// PrintJSONOrText is PrintResult for text that is already formatted.
func PrintJSONOrText[T any](w io.Writer, asJSON bool, value T, text string) error {
	if !asJSON {
		_, err := io.WriteString(w, text)
		return InfraError(err)
	}
	return PrintJSON(w, value)
}

func PrintJSON[T any](w io.Writer, value T) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return InfraError(encoder.Encode(value))
}

const HelpWidth = 100

var (
	prose     = regexp.MustCompile(`(?m)^\S.*(\n\S.*)*`)
	proseWord = regexp.MustCompile("(`[^`]*`|\\S)+")
)

// WrapParagraphs refills the paragraphs that are too wide. Indented lines stay as they are.
func WrapParagraphs(text string) string {
	return prose.ReplaceAllStringFunc(text, func(paragraph string) string {
		if Widest(paragraph) <= HelpWidth {
			return paragraph
		}
		return strings.Join(termtext.Fill(proseWord.FindAllString(strings.ReplaceAll(paragraph, "\n", " "), -1), HelpWidth, ""), "\n")
	})
}

func Widest(text string) (columns int) {
	for line := range strings.SplitSeq(text, "\n") {
		columns = max(columns, len([]rune(line)))
	}
	return columns
}

func BulletList(title string, lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return "\n" + title + ":\n  - " + strings.Join(lines, "\n  - ") + "\n"
}

// Columns aligns cells; an empty one is a dash.
func Columns(rows [][]string) string {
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

// OptionalTable omits a table that has only its header.
func OptionalTable(rows [][]string) string {
	if len(rows) == 1 {
		return ""
	}
	return "\n" + Columns(rows)
}
