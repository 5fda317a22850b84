// Package manualtest gives tests the commands and the output that a page of the manual shows.
package manualtest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Block is a fenced block of a page, or a code span in its text.
type Block struct {
	Section  string // the last heading of level 2
	Language string // empty for a code span
	Text     string // without the output and the prompts
	Output   string // of a console or text block

	used bool
}

// Page remembers which of its blocks a test has taken.
type Page struct {
	t      testing.TB
	name   string
	blocks []*Block
}

var codeSpan = regexp.MustCompile("`([^`]+)`")

// Read reads a page, named by its path in docs.
func Read(t testing.TB, name string) *Page {
	t.Helper()
	for dir, _ := os.Getwd(); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if text, err := os.ReadFile(filepath.Join(dir, "docs", name)); err == nil {
			return &Page{t: t, name: name, blocks: parse(string(text))}
		}
	}
	t.Fatalf("the manual has no page %s", name)
	return nil
}

func parse(text string) (blocks []*Block) {
	var open *Block
	var section, indent string
	for line := range strings.Lines(text) {
		before, language, fence := strings.Cut(line, "```")
		switch {
		case fence && open == nil:
			open, indent = &Block{Section: section, Language: strings.TrimSpace(language)}, before
			open.Language = cmp.Or(open.Language, "text")
		case fence:
			blocks, open = append(blocks, open), nil
		case open != nil:
			open.add(strings.TrimPrefix(line, indent))
		case strings.HasPrefix(line, "## "):
			section = strings.TrimSpace(line[3:])
		default:
			for _, m := range codeSpan.FindAllStringSubmatch(line, -1) {
				blocks = append(blocks, &Block{Section: section, Text: m[1]})
			}
		}
	}
	return blocks
}

func (b *Block) add(line string) {
	command, prompt := strings.CutPrefix(line, "$ ")
	switch {
	case b.Language == "console" && (prompt || strings.HasSuffix(b.Text, "\\\n")):
		b.Text += command
	case b.Language == "console" || b.Language == "text":
		b.Output += line
	default:
		b.Text += line
	}
}

// Scripts returns the shell blocks of the section whose heading starts with prefix.
func (p *Page) Scripts(prefix string) (scripts []string) {
	p.t.Helper()
	for _, b := range p.blocks {
		if b.Language == "sh" && strings.HasPrefix(b.Section, prefix) {
			b.used, scripts = true, append(scripts, b.Text)
		}
	}
	if len(scripts) == 0 {
		p.t.Fatalf("%s has no commands under %q", p.name, prefix)
	}
	return scripts
}

// Block returns the only fenced block that contains part.
func (p *Page) Block(part string) Block {
	p.t.Helper()
	var found []*Block
	for _, b := range p.blocks {
		if b.Language != "" && strings.Contains(b.Text+b.Output, part) {
			found = append(found, b)
		}
	}
	if len(found) != 1 {
		p.t.Fatalf("%s has %d blocks with %q, want 1", p.name, len(found), part)
	}
	found[0].used = true
	return *found[0]
}

// Span returns text, which the page must have as a code span.
func (p *Page) Span(text string) string {
	p.t.Helper()
	found := false
	for _, b := range p.blocks {
		if b.Language == "" && b.Text == text {
			b.used, found = true, true
		}
	}
	if !found {
		p.t.Fatalf("%s does not say `%s`", p.name, text)
	}
	return text
}

// Omit records why the test does not run a code span, or the fenced block that contains text.
func (p *Page) Omit(text, reason string) {
	p.t.Helper()
	if slices.ContainsFunc(p.blocks, func(b *Block) bool { return b.Language == "" && b.Text == text }) {
		p.Span(text)
	} else {
		p.Block(text)
	}
	p.t.Logf("not run: %s: %s", text, reason)
}

// RequireAll fails the test for each block and each holdfast command that it has neither taken nor omitted.
func (p *Page) RequireAll() {
	p.t.Helper()
	for _, b := range p.unused() {
		p.t.Errorf("%s, %q: run this, or omit it with a reason:\n%s%s", p.name, b.Section, b.Text, b.Output)
	}
}

func (p *Page) unused() (blocks []*Block) {
	for _, b := range p.blocks {
		// The text may name a command that a block gives in full.
		gives := func(other *Block) bool { return other.used && strings.Contains(other.Text, b.Text) }
		if !b.used && (b.Language != "" || strings.HasPrefix(b.Text, "holdfast ") && !slices.ContainsFunc(p.blocks, gives)) {
			blocks = append(blocks, b)
		}
	}
	return blocks
}

const quantity = `\b\d+(?:\.\d+)? (?:[kMG]?B|ms|s|min)\b`

var variable = regexp.MustCompile(` *(?:…|\.\.\.) *| +|` + quantity)

// Match reports the first line of want that got lacks. The lines must come in order, and others may
// lie between them. An ellipsis stands for any text, and sizes, durations and column widths may differ.
func Match(got, want string) error {
	for line := range strings.Lines(want) {
		if line = strings.TrimSpace(line); strings.Trim(line, ".…") == "" {
			continue
		}
		at := regexp.MustCompile(`(?m)^ *` + pattern(line) + `(?: .*)?$`).FindStringIndex(got)
		if at == nil {
			return fmt.Errorf("the output lacks the line %q", line)
		}
		got = got[at[1]:]
	}
	return nil
}

func pattern(line string) string {
	var b strings.Builder
	end := 0
	for _, at := range variable.FindAllStringIndex(line, -1) {
		b.WriteString(regexp.QuoteMeta(line[end:at[0]]))
		switch strings.TrimSpace(line[at[0]:at[1]]) {
		case "":
			b.WriteString(" +")
		case "…", "...":
			b.WriteString(".*")
		default:
			b.WriteString(quantity)
		}
		end = at[1]
	}
	return b.String() + regexp.QuoteMeta(line[end:])
}
