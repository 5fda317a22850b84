package config

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// source is the file that a study or a node configuration was read from.
type source struct {
	name   string
	lines  []string
	values map[string]*value // by path, such as experiments[1].repeat
	// secrets are kept out of errors. The longest comes first.
	secrets []string
}

// position counts lines and characters from 1. The zero value is unknown.
type position struct{ line, column int }

// fieldError is an error about the value at a path, at a position, or both.
type fieldError struct {
	path string
	pos  position
	err  error
}

func (e fieldError) Error() string { return e.err.Error() }
func (e fieldError) Unwrap() error { return e.err }

func (p position) errorf(format string, args ...any) error {
	return fieldError{pos: p, err: fmt.Errorf(format, args...)}
}

// at puts path in front of the path that err already has. It returns nil for nil.
func at(path string, err error) error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[fieldError](err)
	if !ok {
		e.err = err
	}
	e.path = join(path, e.path)
	return e
}

func join(path, key string) string {
	if path == "" || key == "" {
		return path + key
	}
	return path + "." + key
}

func parent(path string) string { return path[:max(strings.LastIndexAny(path, ".["), 0)] }

// has reports whether the file gives a value at path.
func (src *source) has(path string) bool {
	return src.values[path] != nil && src.values[path].kind != nullValue
}

// locate adds the file name, the position and the offending line to err. A
// missing key is reported at the mapping that lacks it.
func (src *source) locate(err error) error {
	e, _ := errors.AsType[fieldError](at("", err))
	for path := e.path; path != "" && e.pos.line == 0; path = parent(path) {
		if v := src.values[path]; v != nil {
			e.pos = v.pos
		}
	}
	err = e.err
	if text := src.withoutSecrets(err.Error()); text != err.Error() {
		err = errors.New(text)
	}
	if e.path != "" {
		err = fmt.Errorf("%s: %w", e.path, err)
	}
	if e.pos.line < 1 || e.pos.line > len(src.lines) {
		return fmt.Errorf("%s: %w", src.name, err)
	}
	line, hint := src.lines[e.pos.line-1], ""
	if _, cause := pastedCharacter(withoutComment(line)); cause != nil && !errors.Is(err, errRetype) {
		hint = "\n" + cause.Error()
	}
	return fmt.Errorf("%s: [%d:%d] %w\n%5[2]d | %[5]s%s", src.name, e.pos.line, e.pos.column, err, visible(clip(line)), hint)
}

// typingMistakes are the usual causes of a file with the wrong structure. The
// first group of each pattern marks the position; fix may refer to the groups.
var typingMistakes = []struct {
	pattern *regexp.Regexp
	fix     string
}{
	{regexp.MustCompile("^(```)"), "this is a Markdown code fence; remove the line"},
	{regexp.MustCompile(`:\s+(\[[0-9a-fA-F]*:[\w:.%-]*\]:\d+)`), `YAML reads [ as the start of a list; put the IPv6 address in quotes: "$1"`},
	{regexp.MustCompile(`^ *(\t)\s*\S`), "the line is indented with a tab; indent with spaces"},
	{regexp.MustCompile(`^[ -]*([a-z_][\w.]*):([^\s:]\S*)\s*$`), "a space is missing after the colon; write `$1: $2`"},
	{regexp.MustCompile(`^[ -]*([a-z_][\w.]*) *= *(.*)`), "YAML uses a colon instead of =; write `$1: $2`"},
	{regexp.MustCompile(`^ *-([a-z].*)`), "a space is missing after the dash; write `- $1`"},
	{regexp.MustCompile(`^[ -]*[\w.]+: +([%@].*|\*\s*$|\w[^,]*: .*)`), `the value contains characters that are special in YAML; put it in quotes: "$1"`},
}

// pastedIndent matches a special space in the indentation or after a key, which
// the parser may notice many lines later.
var pastedIndent = regexp.MustCompile(`^[ -]*([\w.]+: *)?([^\PZ ]|\p{Cf})`)

// explain replaces a structural error by its likely cause. The parser often
// notices a mistake one line early or late, so those lines are searched too.
func (src *source) explain(err error) error {
	e, _ := errors.AsType[fieldError](err)
	pasted := 1 + slices.IndexFunc(src.lines, pastedIndent.MatchString)
	for _, n := range []int{pasted, e.pos.line, src.neighbor(e.pos.line, 1), src.neighbor(e.pos.line, -1)} {
		if n < 1 || n > len(src.lines) {
			continue
		}
		line := withoutComment(src.lines[n-1])
		if column, cause := pastedCharacter(line); cause != nil {
			return fieldError{pos: position{n, column}, err: cause}
		}
		line = clip(line)
		for _, m := range typingMistakes {
			if match := m.pattern.FindStringSubmatchIndex(line); match != nil {
				return position{n, match[2] + 1}.errorf("%s", visible(string(m.pattern.ExpandString(nil, m.fix, line, match))))
			}
		}
	}
	return err
}

// neighbor returns the next line in a direction that is neither blank nor a comment.
func (src *source) neighbor(line, step int) int {
	for n := line + step; n >= 1 && n <= len(src.lines); n += step {
		if strings.Trim(withoutComment(src.lines[n-1]), " \t") != "" {
			return n
		}
	}
	return 0
}

func withoutComment(line string) string {
	if strings.HasPrefix(line, "#") {
		return ""
	}
	line, _, _ = strings.Cut(line, " #")
	return line
}

var errRetype = errors.New("delete it or retype it as plain ASCII")

// pastedCharacter finds the first character that looks like ASCII but is not,
// as web pages and word processors produce them.
func pastedCharacter(text string) (column int, err error) {
	for _, r := range text {
		column++
		var name string
		switch {
		case strings.ContainsRune("\u00a0\u202f\u2007", r):
			name = "a non-breaking space"
		case isInvisible(r):
			name = "an invisible character"
		case strings.ContainsRune("“”„‘’", r):
			name = "a curly quote"
		case strings.ContainsRune("–—−‑", r):
			name = "a typographic dash"
		default:
			continue
		}
		return column, fmt.Errorf("the line contains %s (%U); %w", name, r, errRetype)
	}
	return 0, nil
}

func isInvisible(r rune) bool { return !unicode.IsPrint(r) && r != '\t' && r != '\n' }

// visible spells out invisible characters, terminal escapes included.
func visible(text string) string {
	var b strings.Builder
	for _, r := range text {
		if isInvisible(r) {
			fmt.Fprintf(&b, "<%U>", r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// clip shortens text for an error message.
func clip(text string) string {
	const limit = 160
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit], "") + "…"
}
