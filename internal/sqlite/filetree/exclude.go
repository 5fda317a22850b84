package filetree

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Exclusions are valid patterns of doublestar.Match. One without a slash, other than at its end, matches a name at any depth.
// Any other matches a path from the top of the directory. A match also excludes everything below it.
type Exclusions []string

var patternEscaper = strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`, "]", `\]`, "{", `\{`, "}", `\}`)

// Exactly returns the pattern that matches only one path.
func Exactly(name string) string { return "/" + patternEscaper.Replace(name) }

// covers reports whether a path is left out, by a pattern or because it is holdfast's or SQLite's own.
func (e Exclusions) covers(name string) bool { return !layout.MayBeOtherFile(name) || e.Match(name) }

// Match reports whether a pattern matches a clean relative path, or a directory above it.
func (e Exclusions) Match(name string) bool {
	for _, pattern := range e {
		pattern = strings.TrimSuffix(pattern, "/")
		anchored := strings.Contains(pattern, "/")
		pattern = strings.TrimPrefix(pattern, "/")
		depth, anyDepth := strings.Count(pattern, "/"), !anchored || strings.Contains(pattern, "**")
		end := -1
		for subject := range strings.SplitSeq(name, "/") {
			end += 1 + len(subject)
			if anchored {
				subject = name[:end]
			}
			if (anyDepth || depth == 0) && doublestar.MatchUnvalidated(pattern, subject) { // at another depth, [!a] would match a slash
				return true
			}
			depth--
		}
	}
	return false
}

// ParseExclusion returns every reading of a pattern that a person has typed for dir, which is spelled as they typed it.
// A path may start at the top of the directory, at the working directory, at the root, or with the directory's name.
// An error says what to write instead.
func ParseExclusion(pattern, dir string) (Exclusions, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("find the directory: %w", err)
	}
	resolved, start := fileops.ResolveSymlinks(dir), "/"
	pattern = quotePrefix(quotePrefix(pattern, dir), resolved)
	if err := checkSyntax(pattern); err != nil {
		return nil, err
	}
	if !filepath.IsAbs(pattern) {
		start, _ = filepath.Abs(".") // a deleted working directory leads nowhere
	}
	parts := slices.DeleteFunc(strings.Split(pattern, "/"), func(part string) bool { return part == "" || part == "." })
	paths := slices.Concat([][]string{parts}, afterName(parts, dir), afterName(parts, resolved))
	anchored := strings.Contains(strings.TrimRight(pattern, "/"), "/")
	if anchored {
		paths = slices.Concat(paths, follow(parts, resolved, resolved), follow(parts, start, resolved))
	}
	if filepath.IsAbs(pattern) && len(parts) > 1 && strings.HasPrefix(dir, filepath.Clean(pattern)+"/") {
		return nil, errors.New("it is above the directory: name what is inside, such as ./cache")
	}

	var readings Exclusions
	for _, path := range paths {
		if len(path) == 0 {
			return nil, errors.New("it is the directory itself: write '*' to replicate only the databases, or '**/NAME' for a subdirectory of the same name")
		}
		reading := strings.Join(path, "/")
		if anchored {
			reading = "/" + reading
		}
		if strings.HasSuffix(reading, "/**") { // which would match the subdirectory too, and not only its contents
			reading = strings.TrimSuffix(reading, "*")
		}
		if !slices.Contains(path, "..") && !slices.Contains(readings, reading) {
			readings = append(readings, reading)
		}
	}
	if len(readings) == 0 {
		return nil, errors.New("it leads outside the directory, where nothing is replicated: remove it, or write a path without .. in it")
	}
	if slices.ContainsFunc(readings, namesDatabases) {
		return nil, errors.New("a database with such a name is always replicated: move the database out of the directory. " +
			"For a backup or an encrypted file, put the last letter in brackets, as in 'backups/*.d[b]'")
	}
	return readings, nil
}

// quotePrefix makes dir literal at the start of a pattern, so that "$PWD/storage/keys" works whatever $PWD is.
func quotePrefix(pattern, dir string) string {
	if rest, found := strings.CutPrefix(pattern, dir+"/"); found {
		return special.ReplaceAllString(dir, `\$0`) + "/" + rest
	}
	return pattern
}

// afterName returns the rest of a path that begins with the end of dir, as storage/keys does for /srv/storage.
func afterName(parts []string, dir string) (paths [][]string) {
	for i, part := range parts {
		if i == len(parts)-1 && strings.Contains(parts[0], "*") { // **/storage is a subdirectory
			break
		}
		isNamed := unescape(part) == filepath.Base(dir) // a wildcard would make */keys match keys
		if isNamed && doublestar.MatchUnvalidated("**/"+strings.Join(parts[:i+1], "/"), dir) {
			paths = append(paths, parts[i+1:])
		}
	}
	return paths
}

// follow walks a path from start, through symbolic links, and returns its spellings from the top of dir.
// A last part that is a link in dir stands for itself.
func follow(parts []string, start, dir string) (paths [][]string) {
	at := fileops.ResolveSymlinks(start)
	for i, part := range parts {
		if i == len(parts)-1 && len(paths) > 0 {
			break
		}
		isInside := at == dir || strings.HasPrefix(at, dir+"/")
		at = filepath.Join(at, unescape(part))
		if i < len(parts)-1 || !isInside {
			at = fileops.ResolveSymlinks(at)
		}
		if !fileops.Exists(at) && at != dir && !strings.HasPrefix(dir, at+"/") { // only dir may be created later
			break
		}
		if name, err := filepath.Rel(dir, at); err == nil && filepath.IsLocal(name) {
			known := slices.DeleteFunc(strings.Split(patternEscaper.Replace(name), "/"), func(part string) bool { return part == "." })
			paths = append(paths, append(known, parts[i+1:]...))
		}
	}
	return paths
}

var (
	special = regexp.MustCompile(`[^\pL\pN./_-]`)
	escaped = regexp.MustCompile(`(?s)\\(.)`)
	// quoted matches what has no special meaning for checkSyntax: a character class, or punctuation after a backslash.
	quoted       = regexp.MustCompile(`\\[^\pL\pN./]|\[(\\[^/]|[^\\\]/])+\]`)
	alternatives = regexp.MustCompile(`\{[^{}]*,[^{}]*\}`)
	databaseEnd  = regexp.MustCompile(`(?i)\.(\{([^{}]*,)?)?(db3?|sqlite3?)(\*|(,[^{}]*)?\})?$`)
)

func unescape(part string) string { return escaped.ReplaceAllString(part, "$1") }

// namesDatabases reports whether a pattern ends like the files for which layout.NamesDatabase holds.
func namesDatabases(pattern string) bool {
	return databaseEnd.MatchString(pattern) && !strings.Contains("/"+pattern, "/.")
}

// These bound the time of a match, which tries every combination of alternatives.
const (
	maxPatternSize  = 4096
	maxAlternatives = 4
)

const oneAtATime = `give --exclude once for each pattern. If a name has a space or one of ,;| put a backslash before that, as in 'My\ Files'`

// mistakes are forms that mean something in other tools, and would match nothing or too little here.
var mistakes = []struct {
	form   *regexp.Regexp
	advice string
}{
	{regexp.MustCompile(`^$`), "it is empty: write it like cache, '*.log' or /tmp/sessions"},
	{regexp.MustCompile(`^--`), "it is a flag: put a pattern after --exclude"},
	{regexp.MustCompile(`^!`), "no pattern can bring a file back: name only what to leave out"},
	{regexp.MustCompile(`^['"]|['"]$`), "no shell has read it: write it without the quotes"},
	{regexp.MustCompile(`^\^|\\`), `it looks like a regular expression or a Windows path: write it like '*.log' or tmp/cache`},
	{regexp.MustCompile(`^~($|[^/]*/)|\$`), `holdfast expands neither ~ nor variables: write the full path, or \$ for a dollar sign`},
	{regexp.MustCompile(`[\s\pZ\pC;|]`), oneAtATime},
	{regexp.MustCompile(`\{[^}]*/`), "a slash is inside braces: give each path its own --exclude"},
	{regexp.MustCompile(`[^/]\*\*|\*\*[^/]`), "** must be a whole part of the path, as in 'logs/**/*.log'"},
	{regexp.MustCompile(`\[`), "a slash is inside brackets: give each path its own --exclude"},
}

func checkSyntax(pattern string) error {
	bare := quoted.ReplaceAllString(pattern, "_")
	switch {
	case len(pattern) > maxPatternSize || strings.Count(bare, "{") > maxAlternatives:
		return fmt.Errorf("a pattern has at most %d bytes and %d pairs of braces: split it into several", maxPatternSize, maxAlternatives)
	case !doublestar.ValidatePattern(pattern) || strings.Contains(pattern, "\x00"):
		return errors.New(`it has an unclosed [, { or \: close that, or put a backslash before it`)
	case strings.Contains(pattern, "[:"):
		return errors.New("named classes do not work: write a range, such as [0-9]")
	}
	for _, m := range mistakes {
		if m.form.MatchString(bare) {
			return errors.New(m.advice)
		}
	}
	bare = alternatives.ReplaceAllString(bare, "_")
	switch {
	case strings.ContainsAny(bare, "{}"):
		return errors.New(`braces hold one list of alternatives, as in '*.{tmp,part}': write \{ and \} for those in a name`)
	case strings.Contains(bare, ","):
		return errors.New(oneAtATime)
	}
	return nil
}
