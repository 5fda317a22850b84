package pool

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// profile is what a real login has fixed for its session. It is read-only once that has finished.
type profile struct {
	began, finished time.Time

	options  string            // see optionsOf
	status   map[string]string // from ParameterStatus
	warnings []byte            // the NoticeResponse messages
	database string            // its OID, unless the role cannot read that
	defaults string            // a backend with others must not serve a later session

	startup  settings // from the startup parameters
	portable bool     // SET can stand in for all of them
	initial  settings // the lasting settings, statement_timeout and idleTimeouts
	fixed    []string // the lasting settings that do not follow the configuration

	role         string // the setting
	maySetConfig bool   // the role can call set_config
}

// lasting are the settings that ALTER ROLE and ALTER DATABASE must not change in an open session:
// those that Postgres reports and a client can set. Drivers may read them only at the login.
var lasting = []string{"application_name", "client_encoding", "datestyle", "default_transaction_read_only", "intervalstyle",
	"scram_iterations", "search_path", "standard_conforming_strings", "timezone"}

var initialSQL = "SELECT " + hexOf("pg_catalog.lower(name)") + ", " + hexOf("setting") + `, source, context FROM pg_catalog.pg_show_all_settings()
WHERE source = 'client' OR pg_catalog.lower(name) = ANY ('{statement_timeout,` + strings.Join(slices.Concat(idleTimeouts, lasting), ",") + `}')`

// serverSQL also rehearses holdsSQL, so that a session that the pool could not inspect is refused with the reason.
const serverSQL = `SELECT pg_catalog.current_setting('max_connections')::int - pg_catalog.current_setting('superuser_reserved_connections')::int
	- COALESCE(pg_catalog.current_setting('reserved_connections', true)::int, 0),
	pg_catalog.has_function_privilege('pg_catalog.set_config(pg_catalog.text, pg_catalog.text, boolean)', 'EXECUTE'), ` + holdsSQL

const sessionsSQL = `SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_get_activity(NULL) WHERE datid IS NOT NULL AND usesysid IS NOT NULL`

const databaseSQL = `SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()`

// defaultsSQL describes what Postgres reads only at a login. That includes whether the user may take its default role.
const defaultsSQL = `WITH own AS (SELECT s.* FROM pg_catalog.pg_db_role_setting s
	WHERE setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = SESSION_USER))
	AND setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())))
SELECT pg_catalog.concat((SELECT oid FROM pg_catalog.pg_roles WHERE rolname = SESSION_USER), ' ', EXTRACT(epoch FROM pg_catalog.pg_conf_load_time()),
	ARRAY(SELECT pg_catalog.convert_to(own::pg_catalog.text, pg_catalog.getdatabaseencoding()) FROM own ORDER BY 1),
	ARRAY(SELECT r.oid FROM own, pg_catalog.unnest(setconfig) c, pg_catalog.pg_roles r
		WHERE c LIKE 'role=%' AND rolname = pg_catalog.substr(c, 6)::pg_catalog.name AND pg_catalog.pg_has_role(SESSION_USER, r.oid,
			CASE WHEN pg_catalog.current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END) ORDER BY 1))`

// describeLogin completes the profile of a backend that has just logged in. It returns how many sessions
// of ordinary roles the server allows, and how many it has.
func (b *backend) describeLogin(params map[string]string) (usable, sessions int, err error) {
	var custom []string
	for name, value := range params {
		custom = customNames(custom, []byte(name+" "+strings.ReplaceAll(value, "-c", " ")))
	}
	r := b.query(initialSQL, customSQL(custom), serverSQL, sessionsSQL, databaseSQL, defaultsSQL)
	initial, named, server, count, database, defaults := r[0], r[1], r[2], r[3], r[4], r[5]
	err = cmp.Or(initial.err, named.err, server.err)
	if e, ok := errors.AsType[*sqlError](err); ok && e.Code == insufficientPrivilege {
		return 0, 0, ownError(e.Code, "the pool cannot keep this session's state: "+e.Message+"; grant that right, or use the direct port")
	} else if err != nil {
		return 0, 0, fmt.Errorf("describe the session: %s", err.Error()) // not a refusal
	}
	l := b.login
	l.startup, l.initial, l.portable, l.maySetConfig = parseSettings(named.rows), settings{}, true, server.rows[0][1] == "t"
	l.role = l.startup["role"]
	if l.role == "none" || len(params) == 0 {
		delete(l.startup, "role")
	}
	for _, row := range initial.rows {
		name, value, source, context := unhex(row[0]), unhex(row[1]), row[2], row[3]
		l.initial[name] = value
		switch {
		case source == "client":
			l.startup[name], l.portable = value, l.portable && (context == "user" || context == "superuser")
		case name == "client_encoding" || slices.Contains([]string{"global", "database", "user", "database user"}, source):
			l.fixed = append(l.fixed, name)
		}
	}
	// A hardened server may deny the role the other three.
	l.database = database.value("")
	l.defaults = fmt.Sprintf("%s %s %q", l.database, defaults.value(l.began.String()), l.warnings)
	usable, _ = strconv.Atoi(server.rows[0][0])
	sessions, _ = strconv.Atoi(count.value("0"))
	return usable, sessions, nil
}

// value returns the first value, or otherwise if the statement has failed.
func (r result) value(otherwise string) string {
	if r.err != nil || len(r.rows) == 0 {
		return otherwise
	}
	return r.rows[0][0]
}

// baseline returns the settings that a session with this profile must have after a RESET, and would
// not have on a backend with another. It is nil if there are none.
func (l *profile) baseline(backend *profile) (s settings) {
	if l == backend {
		return nil
	}
	add := func(name, value string) {
		if s == nil {
			s = settings{}
		}
		s[name] = value
	}
	for _, name := range lasting { // those that nobody has fixed still follow a reload
		value, known := l.initial[name]
		if known && value != backend.initial[name] && (slices.Contains(l.fixed, name) || slices.Contains(backend.fixed, name)) {
			add(name, value)
		}
	}
	if l.options != backend.options {
		for name, value := range l.startup {
			add(name, value)
		}
	}
	return s
}
