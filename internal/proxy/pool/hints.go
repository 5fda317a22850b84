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
	dropsAll    bool     // it drops all prepared statements
	deallocates string   // the statement that it drops
}

// runsSQL are the built-in functions that run a query from a string.
var runsSQL = []string{"query_to_xml", "query_to_xml_and_xmlschema", "ts_stat", "ts_rewrite"}

// scan does not tell code from strings and comments, because DO blocks and set_config have names in strings.
func scan(sql []byte, code *catalog) (h hints) {
	var before []byte
	count, updates := 0, false
	for word, rest := nextWord(sql); len(word) > 0; word, rest = nextWord(rest) {
		h.sets = h.sets || is(before, "set") && !is(word, "local", "transaction", "constraints")
		if len(code.stateful) > 0 {
			found, taints := code.find(word)
			h.changes, h.taints = h.changes || found, h.taints || taints
		}
		count++
		switch name := word[bytes.LastIndexByte(word, '.')+1:]; { // without its schema
		case is(name, "set_config"):
			if m := nullValue.FindSubmatch(rest[:min(len(rest), 512)]); m != nil && len(h.resets) < maxNames {
				h.resets = append(h.resets, setToNull+strings.ToLower(string(m[1])))
			}
			if !isLocalCall(rest) { // Postgres lists no custom settings, so one whose name is computed cannot move
				h.changes, h.taints = true, h.taints || computedName(rest)
			}
		case is(name, "pg_settings"), is(name, runsSQL...), is(word, "execute") && (count == 1 || is(before, "analyze")):
			h.changes = true
		case is(name, "u") && bytes.HasPrefix(rest, []byte(`&"`)): // the escapes can spell any name
			h.changes, h.taints = true, h.taints || is(before, "set", "session") || bytes.HasSuffix(before, []byte("."))
		case is(name, "setseed", "dblink_connect"):
			h.taints = h.taints || bytes.HasPrefix(bytes.TrimSpace(rest), []byte("("))
		case is(word, "seed") && is(before, "set") && count == 2, is(word, "load") && count == 1:
			h.taints = true
		case is(word, "session") && is(before, "reset") && len(h.resets) < maxNames: // RESET SESSION AUTHORIZATION
			h.resets = append(h.resets, "role")
		case is(before, "reset") && len(h.resets) < maxNames:
			h.resets = append(h.resets, strings.ToLower(string(word)))
		case is(word, "temp", "temporary"):
			h.changes = h.changes || is(before, "create", "into", "local", "global", "replace")
		case len(word) >= 7 && is(word[:3], "pg_"), len(name) >= 7 && is(name[:3], "pg_"):
			lower := strings.ToLower(string(word))
			h.changes = h.changes || strings.HasPrefix(lower, "pg_temp") || strings.Contains(lower, "advisory") && !strings.Contains(lower, "xact")
		}
		h.dropsAll = h.dropsAll || is(word, "all") && is(before, "deallocate", "prepare", "discard")
		if count == 1 {
			updates = is(word, "update", "insert") && bytes.IndexByte(bytes.TrimRight(rest, "; \n\x00"), ';') < 0
			if is(word, "deallocate") {
				h.deallocates = deallocated(rest)
			}
		}
		before = word
	}
	if h.changes || h.sets && !updates {
		h.names = customNames(nil, sql)
		h.taints = h.taints || h.changes && len(h.names) == maxNames
	}
	return h
}

func is(word []byte, keywords ...string) bool {
	return slices.ContainsFunc(keywords, func(k string) bool { return len(k) == len(word) && bytes.EqualFold(word, []byte(k)) })
}

func nextWord(b []byte) (word, rest []byte) {
	inWord := func(c byte) bool {
		return c|0x20 >= 'a' && c|0x20 <= 'z' || c >= '0' && c <= '9' || c == '_' || c == '.' || c == '$' || c >= 0x80
	}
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

// isLocalCall reports whether set_config's arguments plainly end with true.
func isLocalCall(arguments []byte) bool {
	list, _, _ := bytes.Cut(arguments[:min(len(arguments), 512)], []byte(")"))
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
	arguments = arguments[:min(len(arguments), 512)]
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
// it may have changed the catalog. sets is that of the hints.
func effectOf(tag []byte, sets, pinned bool) (changes, defines bool) {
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
