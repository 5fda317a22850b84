package pool

import (
	"encoding/hex"
	"fmt"
	"maps"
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

// restoreSQL applies the settings, or is empty. The role comes last, because it may lack the right to the others.
func (s settings) restoreSQL() string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(name string) bool { return name == "role" })
	if _, ok := s["role"]; ok {
		names = append(names, "role")
	}
	if len(names) == 0 {
		return ""
	}
	for i, name := range names {
		names[i] = "pg_catalog.set_config(" + literal(name) + ", " + literal(s[name]) + ", false) IS NULL" // the value may not fit client_encoding
	}
	return "SELECT " + strings.Join(names, ", ")
}

// inspectSQL lists what the client has set, among it the given custom settings. A row without a name
// means that the session holds something that cannot move to another connection.
func inspectSQL(custom []string) string {
	names := []string{"'role'"}
	for _, name := range custom {
		names = append(names, literal(name))
	}
	return fmt.Sprintf(`WITH known AS (SELECT name, setting, source FROM pg_catalog.pg_show_all_settings())
SELECT pg_catalog.encode(pg_catalog.convert_to(pg_catalog.lower(name), pg_catalog.getdatabaseencoding()), 'hex'),
	pg_catalog.encode(pg_catalog.convert_to(setting, pg_catalog.getdatabaseencoding()), 'hex') FROM (
	SELECT name, setting FROM known WHERE source IN ('client', 'session') AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
	UNION ALL SELECT n, pg_catalog.current_setting(n, true) FROM pg_catalog.unnest(ARRAY[%s]) n WHERE pg_catalog.lower(n) NOT IN (SELECT name FROM known)
	UNION ALL SELECT '', '' WHERE %s
) s WHERE setting IS NOT NULL`, strings.Join(names, ", "), holdsSQL)
}

// inspect returns the session's settings, and whether it holds state that cannot move.
func (b *backend) inspect(custom []string) (s settings, holds bool, err error) {
	rows, err := b.query(inspectSQL(custom))
	s, holds = parseSettings(rows)
	return s, holds, err
}

// parseSettings reads the rows of inspectSQL.
func parseSettings(rows [][]string) (s settings, holds bool) {
	s = settings{}
	for _, row := range rows {
		name, _ := hex.DecodeString(row[0])
		value, _ := hex.DecodeString(row[len(row)-1])
		s[string(name)] = string(value)
	}
	_, holds = s[""]
	delete(s, "")
	return s, holds
}

// defaultsSQL describes what Postgres reads only at a login. When it changes, older server connections are outdated.
const defaultsSQL = `SELECT pg_catalog.concat(r.oid, ' ', d.oid, ' ', EXTRACT(epoch FROM pg_catalog.pg_conf_load_time()), ARRAY(
	SELECT s::pg_catalog.text FROM pg_catalog.pg_db_role_setting s WHERE setrole IN (0, r.oid) AND setdatabase IN (0, d.oid) ORDER BY 1))
FROM pg_catalog.pg_roles r, pg_catalog.pg_database d WHERE rolname = SESSION_USER AND datname = pg_catalog.current_database()`
