// Package logincheck proves that roles can start sessions in their databases.
//
// It needs no password and no pg_hba.conf rule. A superuser logs in to each database with the
// libraries that the role would preload there, and applies the role's other settings one by one.
// Login event triggers do not fire, so neither they nor authentication are covered.
package logincheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// A Login is a role in a database.
type Login struct {
	Role     string `json:"role"`
	Database string `json:"database"`
}

const listSQL = `SELECT rolname::text, datname::text FROM pg_catalog.pg_roles r, pg_catalog.pg_database d
WHERE rolcanlogin AND datallowconn AND datconnlimit <> -2 AND NOT datistemplate AND pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT')
ORDER BY 2, 1`

// List pairs each login role with the databases that it may connect to, except templates. Any
// role may call it.
func List(ctx context.Context, c *pgx.Conn) ([]Login, error) {
	rows, _ := c.Query(ctx, listSQL)
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Login])
}

// Check tries the logins on the server that superuser connects to. An error means that the
// answer is unknown.
func Check(ctx context.Context, superuser *pgx.ConnConfig, logins []Login) ([]Failure, error) {
	t := &trials{superuser: superuser, results: map[string][]Failure{}}
	all, err := t.readCatalog(ctx, logins)
	if err != nil {
		return nil, fmt.Errorf("read the roles' settings: %w", err)
	}
	var failures []Failure
	for _, f := range all {
		found := f.judge()
		if f.Open {
			tried, err := t.try(ctx, f.Database, f.settings())
			if err != nil {
				return nil, fmt.Errorf("try a session of role %s in database %s: %w", f.Role, f.Database, err)
			}
			found = append(found, tried...)
		}
		for _, failure := range found {
			failure.Login = f.Login
			if s, ok := f.settings()[failure.Setting]; ok {
				failure.ForRole, failure.ForDatabase = s.ForRole, s.ForDatabase
			}
			failures = append(failures, failure)
		}
	}
	return failures, nil
}

// facts is what the catalog says about a login.
type facts struct {
	Login
	CanLogin, Open, MayConnect bool
	RoleClosed, DatabaseClosed bool      // by CONNECTION LIMIT 0
	Settings                   []setting // in order of rising precedence
}

type setting struct {
	Name, Value          string
	ForRole, ForDatabase bool
	Member               bool // for the setting "role": the login role may become that role
}

// factsSQL takes the privilege that SET ROLE needs as $3.
const factsSQL = `SELECT l.role, l.database, coalesce(rolcanlogin, false), coalesce(datallowconn AND datconnlimit <> -2, false),
	coalesce(has_database_privilege(r.oid, d.oid, 'CONNECT'), false),
	coalesce(rolconnlimit = 0 AND NOT rolsuper, false), coalesce(datconnlimit = 0 AND NOT rolsuper, false),
	(SELECT json_agg(json_build_object('Name', lower(name), 'Value', value, 'ForRole', setrole <> 0, 'ForDatabase', setdatabase <> 0,
			'Member', name = 'role' AND (value = 'none' OR EXISTS (SELECT FROM pg_roles g WHERE g.rolname = value AND pg_has_role(r.oid, g.oid, $3))))
		ORDER BY setrole <> 0, setdatabase <> 0)
	FROM pg_db_role_setting, unnest(setconfig) item, split_part(item, '=', 1) name, substr(item, length(name) + 2) value
	WHERE setrole IN (0, r.oid) AND setdatabase IN (0, d.oid))
FROM unnest($1::text[], $2::text[]) WITH ORDINALITY l (role, database, n)
	LEFT JOIN pg_roles r ON rolname = l.role LEFT JOIN pg_database d ON datname = l.database
ORDER BY n`

// settings returns the values that a session starts with.
func (f facts) settings() map[string]setting {
	effective := map[string]setting{}
	for _, s := range f.Settings {
		effective[s.Name] = s
	}
	return effective
}

// judge returns the failures that the catalog shows.
func (f facts) judge() (failures []Failure) {
	switch {
	case !f.CanLogin:
		return []Failure{{Kind: NoLogin, Cause: "the role is missing, or has NOLOGIN"}}
	case !f.Open:
		return []Failure{{Kind: NoDatabase, Cause: "the database is missing, or does not allow connections"}}
	case !f.MayConnect:
		failures = append(failures, Failure{Kind: NoConnect, Cause: "the role lacks the CONNECT privilege"})
	case f.RoleClosed:
		failures = append(failures, Failure{Kind: Limit, Cause: "the role's connection limit is 0", ForRole: true})
	case f.DatabaseClosed:
		failures = append(failures, Failure{Kind: Limit, Cause: "the database's connection limit is 0", ForDatabase: true})
	}
	if s, ok := f.settings()["role"]; ok && !s.Member {
		failures = append(failures, Failure{Kind: IgnoredSetting, Setting: s.Name, Cause: fmt.Sprintf("it may not become role %q", s.Value)})
	}
	return failures
}

// trials runs one trial for all the logins that have the same settings in a database.
type trials struct {
	superuser *pgx.ConnConfig
	major     int
	results   map[string][]Failure
}

// preloads are the settings that act only while a session starts.
var preloads = []string{"session_preload_libraries", "local_preload_libraries"}

// connect logs in without the database's settings, except the preloads that are not in libraries.
func (t *trials) connect(ctx context.Context, database string, libraries map[string]string) (*pgx.Conn, error) {
	cfg := pgsession.Superuser(t.major).Without(preloads...).For(t.superuser)
	cfg.DefaultQueryExecMode = pgx.QueryExecModeDescribeExec
	maps.Copy(cfg.RuntimeParams, libraries)
	return pgsession.OpenIn(ctx, cfg, database, "application_name", cmp.Or(t.superuser.RuntimeParams["application_name"], "holdfast"),
		"lock_timeout", "10s", "log_min_error_statement", "panic") // values may be secret
}

func (t *trials) readCatalog(ctx context.Context, logins []Login) ([]facts, error) {
	c, err := pgsession.Open(ctx, t.superuser)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close(ctx) }()
	t.major = pgsession.Major(c)
	if _, err := c.Exec(ctx, "SET search_path = pg_catalog; SET jit = off"); err != nil {
		return nil, err
	}
	privilege := "MEMBER"
	if t.major >= 16 {
		privilege = "SET"
	}
	var roles, databases []string
	for _, l := range logins {
		roles, databases = append(roles, l.Role), append(databases, l.Database)
	}
	rows, _ := c.Query(ctx, factsSQL, roles, databases, privilege)
	return pgx.CollectRows(rows, pgx.RowToStructByPos[facts])
}

func (t *trials) try(ctx context.Context, database string, settings map[string]setting) (failures []Failure, err error) {
	values := map[string]string{}
	for name, s := range settings {
		if name != "role" && name != "session_authorization" { // a superuser may become anyone
			values[name] = s.Value
		}
	}
	key := fmt.Sprintf("%q %q", database, values)
	failures, done := t.results[key]
	if !done {
		failures, err = t.session(ctx, database, values)
		t.results[key] = failures
	}
	return failures, err
}

// session starts a session with the given settings, and returns those that fail.
func (t *trials) session(ctx context.Context, database string, values map[string]string) (failures []Failure, err error) {
	working := map[string]string{preloads[0]: "", preloads[1]: ""}
	c, err := t.connect(ctx, database, preloadsIn(values, preloads...))
	if isRejection(err) {
		for _, name := range preloads {
			alone := maps.Clone(working)
			delete(alone, name) // unless values has it, the server's own setting applies
			maps.Copy(alone, preloadsIn(values, name))
			if c, err := t.connect(ctx, database, alone); err == nil {
				_ = c.Close(ctx)
			} else if isRejection(err) {
				failures = append(failures, Failure{Kind: Library, Setting: name, Cause: message(err)})
			}
		}
		if len(failures) == 0 {
			return nil, err
		}
		c, err = t.connect(ctx, database, working)
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close(ctx) }()
	for _, name := range slices.Sorted(maps.Keys(values)) {
		// Both values end with the statement. Names in the second are looked up through the first.
		_, err := c.Exec(ctx, "SELECT FROM set_config('search_path', $1, true) a, set_config($2, $3, a IS NOT NULL) b", cmp.Or(values["search_path"], "public"), name, values[name])
		switch {
		case isRejection(err) && name == "client_encoding":
			failures = append(failures, Failure{Kind: FatalSetting, Setting: name, Cause: message(err)})
		case isRejection(err):
			failures = append(failures, Failure{Kind: IgnoredSetting, Setting: name, Cause: message(err)})
		case err != nil && pgsession.SQLState(err) != activeTransaction:
			return nil, err
		}
	}
	return failures, nil
}

func preloadsIn(values map[string]string, names ...string) map[string]string {
	found := maps.Clone(values)
	maps.DeleteFunc(found, func(name, _ string) bool { return !slices.Contains(names, name) })
	return found
}

// activeTransaction rejects settings, such as transaction_isolation, only once a query has run.
const activeTransaction = "25001"

// isRejection tells the server's verdict on a setting from a server that is busy or going away.
func isRejection(err error) bool {
	code := pgsession.SQLState(err)
	transient := []string{"08", "28", "3D", "40", "53", "57", "55P03", activeTransaction}
	return code != "" && !slices.ContainsFunc(transient, func(class string) bool { return strings.HasPrefix(code, class) })
}

func message(err error) string {
	pg, _ := errors.AsType[*pgconn.PgError](err)
	return pg.Message
}
