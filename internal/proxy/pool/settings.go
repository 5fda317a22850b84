package pool

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// settings maps names in lower case to values in the database's encoding.
type settings map[string]string

// constant writes any text so that no client_encoding or quoting rule can change it. Postgres reads the
// escapes in the database's encoding.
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

// setConfig returns a call that applies one setting. Its result is not the value, which may not fit client_encoding.
func setConfig(name, value string) string {
	return "pg_catalog.set_config(" + constant(name) + ", " + constant(value) + ", false) IS NULL"
}

// setSQL applies one setting, if possible without the right to a function.
func setSQL(name, value string) string {
	isList := slices.Contains(quotedLists, name)
	if !identifier.MatchString(name) || isList && !listAsSet.MatchString(value) {
		return "SELECT " + setConfig(name, value)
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

// restoreSQL returns the statements that apply the settings. It prefers set_config, because
// pg_stat_statements has an entry for each distinct SET. The role may lack the right to the others,
// and the timeout could cancel them, so these two come last.
func (s settings) restoreSQL(maySetConfig bool) (statements []string) {
	last := []string{"role", "statement_timeout"}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(name string) bool { return slices.Contains(last, name) })
	for _, name := range append(names, last...) {
		if value, ok := s[name]; ok && maySetConfig {
			statements = append(statements, setConfig(name, value))
		} else if ok {
			statements = append(statements, setSQL(name, value))
		}
	}
	if maySetConfig && len(statements) > 0 {
		return []string{"SELECT " + strings.Join(statements, ", ")}
	}
	return statements
}

func (s settings) customNames() []string {
	return slices.DeleteFunc(slices.Collect(maps.Keys(s)), func(name string) bool { return !strings.Contains(name, ".") })
}

// hasShortTimeout reports whether statement_timeout is under a second.
func (s settings) hasShortTimeout() bool {
	ms, err := strconv.Atoi(strings.TrimSuffix(s["statement_timeout"], "ms"))
	return err == nil && ms > 0 && ms < 1000
}

// nameList returns an array whose length does not change the statement's entry in pg_stat_statements.
func nameList(names []string) string {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !utf8.ValidString(name) })
	return "pg_catalog.string_to_array(pg_catalog.lower(" + constant(strings.Join(names, " ")) + "), ' ')"
}

// customSQL lists the role and those of the custom settings that exist. pg_settings has none of them.
func customSQL(custom []string) string {
	return "SELECT " + hexOf("n") + ", " + hexOf("pg_catalog.current_setting(n, true)") +
		" FROM pg_catalog.unnest(" + nameList(append([]string{"role"}, custom...)) + ") n WHERE pg_catalog.current_setting(n, true) IS NOT NULL"
}

// notSet is the value in a row of sessionSQL that withdraws a row of customSQL.
const notSet = "-"

// sessionSQL lists what the session has set, and withdraws each custom name that turns out to be an
// extension's setting at its default.
func sessionSQL(custom []string) string {
	return "SELECT " + hexOf("pg_catalog.lower(name)") + ", CASE WHEN source = 'session' THEN " + hexOf("setting") + " ELSE '" + notSet + "' END" +
		" FROM pg_catalog.pg_show_all_settings() WHERE (source = 'session' OR name = ANY (" + nameList(custom) + ")) AND setting IS NOT NULL" +
		" AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')"
}

// parseSettings reads the rows of customSQL and sessionSQL.
func parseSettings(rows [][]string) settings {
	s := settings{}
	for _, row := range rows {
		s[unhex(row[0])] = unhex(row[1])
		if row[1] == notSet {
			delete(s, unhex(row[0]))
		}
	}
	return s
}
