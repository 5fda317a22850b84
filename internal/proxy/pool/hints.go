package pool

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// maxNames bounds the custom settings that are looked up after one transaction.
const maxNames = 256

// setToNull precedes a name in hints.resets that set_config resets.
const setToNull = "="

// hints are what a statement's text suggests about session state. They only decide whether the pool
// inspects the session, so a false hint costs one query. A reset does not depend on them.
type hints struct {
	sets        bool     // a SET command in it may outlast the transaction
	changes     bool     // it may change the session without such a command
	taints      bool     // it may leave state that neither a query shows nor DISCARD ALL resets
	names       []string // words that could name custom settings, which pg_settings does not list
	resets      []string // the settings that it resets, in lower case
	defines     bool     // if it is DDL, it may change the catalog
	dropsAll    bool     // it drops all prepared statements
	deallocates string   // the statement that it drops
}

// runsSQL are the built-in functions that run a query from a string.
var runsSQL = []string{"query_to_xml", "query_to_xml_and_xmlschema", "ts_stat", "ts_rewrite"}

// is takes keywords in lower case.
func is(word []byte, keywords ...string) bool {
	for _, k := range keywords {
		if len(k) == len(word) && word[0]|0x20 == k[0] && bytes.EqualFold(word, []byte(k)) {
			return true
		}
	}
	return false
}

func inWord(c byte) bool {
	return c|0x20 >= 'a' && c|0x20 <= 'z' || c >= '0' && c <= '9' || c == '_' || c == '.' || c == '$' || c >= 0x80
}

func nextWord(b []byte) (word, rest []byte) {
	start := 0
	for start < len(b) && !inWord(b[start]) {
		start++
	}
	end := start
	for end < len(b) && inWord(b[end]) {
		end++
	}
	return b[start:end], b[end:]
}

// mayBeCall reports whether the text after a name begins with a parenthesis, or could do so past the lookahead.
func mayBeCall(rest []byte) bool {
	text := bytes.TrimSpace(rest)
	return bytes.HasPrefix(text, []byte("(")) || len(text) == 0 && len(rest) == lookahead
}

// isLocalCall reports whether set_config's arguments plainly end with true.
func isLocalCall(arguments []byte) bool {
	list, _, _ := bytes.Cut(arguments, []byte(")"))
	last := list[bytes.LastIndexByte(list, ',')+1:]
	return bytes.Count(list, []byte("(")) == 1 && bytes.Count(list, []byte("'"))%2 == 0 && is(bytes.TrimSpace(last), "true")
}

var (
	call      = regexp.MustCompile(`^"?\s*\(`)
	nullValue = regexp.MustCompile(`^"?\s*\(\s*'([^']*)'\s*,\s*(?i:null)\b`)
	plainName = regexp.MustCompile(`^"?\s*\(\s*('[^'\\]*'|\$\d+)(::\w+)?\s*,`)
)

// computedName reports whether set_config's first argument is neither a plain string nor a parameter.
func computedName(arguments []byte) bool {
	return call.Match(arguments) && !plainName.Match(arguments)
}

// deallocated returns the name in what follows DEALLOCATE.
func deallocated(text []byte) string {
	if _, quoted, ok := bytes.Cut(text, []byte(`"`)); ok {
		name, _, _ := bytes.Cut(quoted, []byte(`"`))
		return string(name)
	}
	name, rest := nextWord(text)
	if is(name, "prepare") {
		name, _ = nextWord(rest)
	}
	return strings.ToLower(string(name))
}

// customNames adds the words with a dot in text to names.
func customNames(names []string, text []byte) []string {
	if len(names) == maxNames || bytes.IndexByte(text, '.') < 0 {
		return names
	}
	text = bytes.ReplaceAll(text, []byte(`"`), nil)
	for word, rest := nextWord(text); len(word) > 0 && len(names) < maxNames; word, rest = nextWord(rest) {
		if bytes.IndexByte(word, '.') > 0 && word[0] > '9' && len(word) < 200 {
			if name := string(word); !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// effectOf reports whether a command with this tag may have changed the session's state, and whether
// it may be DDL. sets is that of the hints.
func effectOf(tag []byte, sets, pinned bool) (changes, ddl bool) {
	switch word, _ := nextWord(tag); string(word) {
	case "SET":
		return sets, false
	case "RESET", "DISCARD", "LISTEN", "DECLARE", "PREPARE", "CALL":
		return true, false
	case "DO":
		return true, true
	case "CREATE", "ALTER":
		return pinned, true
	case "UNLISTEN", "CLOSE", "DEALLOCATE", "DROP":
		return pinned, false
	}
	return false, false
}
