package pool

import (
	"encoding/hex"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// settings maps names in lower case to values in the database's encoding.
type settings map[string]string

// literal writes any text so that no client_encoding or quoting rule can change it.
func literal(s string) string {
	if !strings.ContainsFunc(s, func(c rune) bool { return c < ' ' || c > '~' || c == '\'' || c == '\\' }) {
		return "'" + s + "'"
	}
	return "pg_catalog.convert_from(pg_catalog.decode('" + hex.EncodeToString([]byte(s)) + "', 'hex'), pg_catalog.getdatabaseencoding())"
}

// constant is literal for SET, which takes no expression. Postgres reads the escapes in the database's encoding.
func constant(s string) string {
	text := []byte("E'")
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			text = fmt.Appendf(text, `\x%02x`, c)
		} else {
			text = append(text, c)
		}
	}
	return string(text) + "'"
}

const listItem = `(?:[a-z_][a-z0-9_]*|"(?:[^"]|"")*")`

var (
	// quotedLists are the settings whose items SET quotes one by one.
	quotedLists = []string{"search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries"}
	listItems   = regexp.MustCompile(listItem)
	listAsSet   = regexp.MustCompile(`^` + listItem + `(?:, ` + listItem + `)*$`)
	identifier  = regexp.MustCompile(`^[a-z0-9_.]{1,63}$`)
)

// setSQL applies one setting. It prefers SET, which needs neither a plan nor the right to a function.
func setSQL(name, value string) string {
	isList := slices.Contains(quotedLists, name)
	if !identifier.MatchString(name) || isList && !listAsSet.MatchString(value) {
		return "SELECT pg_catalog.set_config(" + literal(name) + ", " + literal(value) + ", false) IS NULL" // the value may not fit client_encoding
	}
	items := []string{value}
	if isList {
		items = listItems.FindAllString(value, -1)
	}
	for i, item := range items {
		if isList && item[0] == '"' {
			item = strings.ReplaceAll(item[1:len(item)-1], `""`, `"`)
		}
		items[i] = constant(item)
	}
	return `SET "` + name + `" = ` + strings.Join(items, ", ")
}

// restoreSQL applies the settings, or is empty. The role may lack the right to the others, and the
// timeout could cancel them, so these two come last.
func (s settings) restoreSQL() string {
	last := []string{"role", "statement_timeout"}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(name string) bool { return slices.Contains(last, name) })
	var statements []string
	for _, name := range append(names, last...) {
		if value, ok := s[name]; ok {
			statements = append(statements, setSQL(name, value))
		}
	}
	return strings.Join(statements, "; ")
}

// notSet is the value in a row of inspectSQL that withdraws an earlier row.
const notSet = "-"

// inspectSQL lists what the client has set, among it the given custom settings. A row without a name
// means that the session holds something that cannot move to another connection.
//
// It runs at each change of clients, and most of its cost is pg_show_all_settings. Storing that
// function's rows for a join would add to it, so a later row withdraws a custom name that
// turns out to be an extension's setting at its default.
func inspectSQL(custom []string) string {
	encoded := func(text string) string {
		return "pg_catalog.encode(pg_catalog.convert_to(" + text + ", pg_catalog.getdatabaseencoding()), 'hex')"
	}
	const isSet = "source IN ('client', 'session')"
	names, listed := []string{"'role'"}, isSet
	for _, name := range custom {
		names = append(names, "pg_catalog.lower("+literal(name)+")")
	}
	if len(custom) > 0 {
		listed += " OR name = ANY (ARRAY[" + strings.Join(names, ", ") + "])"
	}
	return "SELECT " + encoded("n") + ", " + encoded("pg_catalog.current_setting(n, true)") +
		" FROM pg_catalog.unnest(ARRAY[" + strings.Join(names, ", ") + "]) n WHERE pg_catalog.current_setting(n, true) IS NOT NULL;\n" +
		"SELECT " + encoded("pg_catalog.lower(name)") + ", CASE WHEN " + isSet + " THEN " + encoded("setting") + " ELSE '" + notSet + "' END" +
		" FROM pg_catalog.pg_show_all_settings() WHERE (" + listed + ") AND setting IS NOT NULL" +
		" AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable');\n" +
		"SELECT '', '' WHERE " + holdsSQL
}

// inspect returns the session's settings, and whether it holds state that cannot move.
func (b *backend) inspect(custom []string) (s settings, holds bool, err error) {
	rows, err := b.read(inspectSQL(custom))
	s, holds = parseSettings(rows)
	return s, holds, err
}

// parseSettings reads the rows of inspectSQL.
func parseSettings(rows [][]string) (s settings, holds bool) {
	s = settings{}
	for _, row := range rows {
		name, _ := hex.DecodeString(row[0])
		value, _ := hex.DecodeString(row[len(row)-1])
		if s[string(name)] = string(value); row[len(row)-1] == notSet {
			delete(s, string(name))
		}
	}
	_, holds = s[""]
	delete(s, "")
	return s, holds
}
