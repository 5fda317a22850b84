package indexes

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/text/termtext"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// Summary is one sentence on a report.
func (r Report) Summary() string {
	where := " on " + strings.Join(r.Servers, ", ")
	counts := map[Kind]int{}
	for _, f := range r.Findings {
		counts[f.Kind]++
	}
	var parts []string
	for _, kind := range kindOrder {
		if counts[kind] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", counts[kind], kind))
		}
	}
	if len(parts) == 0 && len(r.Unchecked) > 0 {
		return "Not everything could be checked" + where + ". The rest has no invalid, missing, redundant or unused index."
	}
	if len(parts) == 0 {
		return "No index was found to be invalid, missing, redundant or unused" + where + "."
	}
	return "Indexes" + where + ": " + strings.Join(parts, ", ") + "."
}

// Where names a finding's database, its table and its size.
func (f Finding) Where() string {
	if f.Kind == Missing {
		return "database " + f.Database + ", about " + units.Bytes(f.Bytes)
	}
	return "database " + f.Database + ", table " + f.Table + ", " + units.Bytes(f.Bytes)
}

// Text is a report for the terminal. It has at most limit findings of each kind.
func (r Report) Text(limit int) string {
	var b strings.Builder
	paragraph := func(indent, text string) {
		words := strings.Fields(termtext.Clean(text))
		b.WriteString(indent + strings.Join(termtext.Fill(words, termtext.Width-len(indent), ""), "\n"+indent) + "\n")
	}
	paragraph("", r.Summary())
	shown, omitted := r.First(limit)
	for i, f := range shown {
		b.WriteString("\n")
		paragraph("", fmt.Sprintf("%d. %s: %s", i+1, f.Kind, f.Subject()))
		paragraph("   ", f.Where())
		paragraph("   ", f.Evidence)
		if f.Statement != "" {
			paragraph("      ", f.Statement)
		}
		if len(f.SQL) > 0 {
			b.WriteString("   Run:\n")
		}
		for _, sql := range f.SQL {
			b.WriteString("      " + printable(sql) + "\n")
		}
	}
	if omitted > 0 {
		fmt.Fprintf(&b, "\nThere are %d more. Raise --limit to see them.\n", omitted)
	}
	if len(r.Unchecked) > 0 {
		b.WriteString("\n")
	}
	for _, text := range r.Unchecked {
		paragraph("", text)
	}
	return b.String()
}

// First returns at most limit findings of each kind, and the number of the others.
func (r Report) First(limit int) (shown []Finding, omitted int) {
	counts := map[Kind]int{}
	for _, f := range r.Findings {
		counts[f.Kind]++
		if counts[f.Kind] <= limit {
			shown = append(shown, f)
		}
	}
	return shown, len(r.Findings) - len(shown)
}

// printable rewrites the quoted names that have control characters with SQL's Unicode escapes.
// Without those characters, a statement could name another index.
func printable(sql string) string {
	return quotedName.ReplaceAllStringFunc(sql, func(name string) string {
		if !strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }) {
			return name
		}
		var b strings.Builder
		for _, r := range name {
			if r == '\\' || !unicode.IsPrint(r) {
				fmt.Fprintf(&b, `\+%06X`, r)
			} else {
				b.WriteRune(r)
			}
		}
		return "U&" + b.String()
	})
}

var quotedName = regexp.MustCompile(`"(?:[^"]|"")*"`)

// count sets the thousands apart.
func count(v float64) string {
	digits := strconv.FormatFloat(v, 'f', 0, 64)
	for at := len(digits) - 3; at > 0; at -= 3 {
		digits = digits[:at] + "," + digits[at:]
	}
	return digits
}

// roughly keeps two digits of an estimate.
func roughly(v float64) string {
	unit := math.Pow(10, max(math.Floor(math.Log10(v))-1, 0))
	return count(math.Round(v/unit) * unit)
}

func rowCount(rows float64) string {
	if math.Round(rows) == 1 {
		return "1 row"
	}
	return count(rows) + " rows"
}

func milliseconds(ms float64) string {
	if ms < 10 {
		return fmt.Sprintf("%.1f ms", ms)
	}
	return count(ms) + " ms"
}
