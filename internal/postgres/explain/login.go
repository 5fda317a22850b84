// Package explain asks Postgres for the plan of a user's statement, without running it.
//
// Planning evaluates users' functions, so the login is never a superuser. SET ROLE would be no
// barrier, because a function can reset it. No value and no error text of the server leaves this package.
package explain

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Role is the login on a member, whose pg_hba.conf admits it like the agent and never over the
// network. It is a member of one other role at a time, that of the statement being planned.
const Role = "holdfast_explain"

// Application is the application_name of a Session.
const Application = "holdfast.explain"

var (
	// ErrSuperuser refuses a login that a user's function could take over.
	ErrSuperuser = errors.New("planning runs users' functions, so it needs a login that is no superuser")
	// ErrStandby says that the login cannot get its rights on this server.
	ErrStandby = errors.New("statements are planned on the primary only")
	// ErrBusy says that another Session has the login, or that it would take one of the last connections from clients.
	ErrBusy = errors.New("other statements are being planned, or few connections are free")
)

// A Session plans the statements of one role in one database. Close it at once, because it blocks DROP DATABASE.
type Session struct {
	conn  *pgx.Conn
	admin *pgx.Conn // holds turnLock, or is nil
}

// guards apply for the whole session.
var guards = pgsession.Settings{
	"default_transaction_read_only": "on", "statement_timeout": "500ms", "lock_timeout": "50ms", "idle_in_transaction_session_timeout": "5s",
	"plan_cache_mode": "force_generic_plan", "client_min_messages": "error", "jit": "off",
	"enable_partition_pruning": "off", // it would remove every partition, because the parameters are null
}

// turnLock is an advisory lock. It keeps Role from gaining another's rights during a Session.
const turnLock = `hashtext('` + Role + `')`

// maySuperuser holds if the role r is a superuser, or can become one.
const maySuperuser = `EXISTS (SELECT FROM pg_catalog.pg_roles s WHERE s.rolsuper AND pg_catalog.pg_has_role(r.oid, s.oid, 'MEMBER'))`

// prepareSQL creates Role, and repairs it. It writes only what differs, so that an idle cluster stays idle.
// A superuser's statement is planned with the right to all tables, which PostgreSQL 13 cannot grant.
const prepareSQL = `WITH me AS (SELECT * FROM pg_roles WHERE rolname = '` + Role + `'),
 wanted AS (SELECT g.oid FROM pg_roles r, pg_roles g WHERE r.rolname::text = $1 AND CASE
  WHEN ` + maySuperuser + ` THEN g.rolname IN ('pg_read_all_data', 'pg_write_all_data') ELSE g.oid = r.oid END),
 held AS (SELECT roleid AS oid FROM pg_auth_members WHERE member = (SELECT oid FROM me))
SELECT 'CREATE ROLE ` + Role + `' WHERE NOT EXISTS (SELECT FROM me)
UNION ALL SELECT 'ALTER ROLE ` + Role + ` LOGIN INHERIT NOSUPERUSER NOCREATEROLE NOCREATEDB NOREPLICATION PASSWORD NULL'
 WHERE NOT EXISTS (SELECT FROM me WHERE rolcanlogin AND rolinherit AND NOT (rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication))
UNION ALL SELECT format('ALTER ROLE ` + Role + ` SET %s = %L', name, value) FROM unnest($2::text[], $3::text[]) s (name, value)
 WHERE NOT EXISTS (SELECT FROM me WHERE name || '=' || value = ANY (rolconfig))
UNION ALL SELECT format('REVOKE %s FROM ` + Role + `', oid::regrole) FROM (TABLE held EXCEPT TABLE wanted) x
UNION ALL SELECT format('GRANT %s TO ` + Role + `', oid::regrole) FROM (TABLE wanted EXCEPT TABLE held) x`

// settingsSQL returns the role's own settings that steer the planner. The more specific ones come last.
const settingsSQL = `SELECT s.name, substr(setting.pair, length(s.name) + 2)
 FROM pg_db_role_setting, unnest(setconfig) setting (pair), pg_settings s
 WHERE setrole = (SELECT oid FROM pg_roles WHERE rolname::text = $1) AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname::text = $2))
  AND s.name = split_part(setting.pair, '=', 1) AND s.context = 'user'
  AND (s.category LIKE 'Query Tuning%' OR s.name IN ('search_path', 'work_mem', 'hash_mem_multiplier', 'max_parallel_workers_per_gather'))
 ORDER BY setdatabase`

// turnSQL takes turnLock, unless fewer than three connections are free.
const turnSQL = `SELECT pg_is_in_recovery(), EXISTS (SELECT FROM pg_roles r WHERE rolname::text = $1 AND ` + maySuperuser + `),
 CASE WHEN (SELECT sum(numbackends) FROM pg_stat_database) + 3 > current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
  OR EXISTS (SELECT FROM pg_database d WHERE datname::text = $2 AND datconnlimit >= 0 AND pg_stat_get_db_numbackends(d.oid) + 3 > datconnlimit)
 THEN false ELSE pg_try_advisory_lock(` + turnLock + `) END`

// Open logs in on a member's primary, with the rights and the planner's settings of role. admin is the
// agent's session in its usual database, and must stay open until Close.
func Open(ctx context.Context, admin *pgx.Conn, database, role string) (*Session, error) {
	var standby, superuser, turn bool
	if err := admin.QueryRow(ctx, turnSQL, role, database).Scan(&standby, &superuser, &turn); err != nil {
		return nil, fmt.Errorf("look up the role: %w", err)
	}
	if !turn {
		return nil, ErrBusy
	}
	s := &Session{admin: admin}
	err := ErrStandby
	if !standby {
		err = s.logIn(ctx, database, role, superuser)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Session) logIn(ctx context.Context, database, role string, superuser bool) error {
	if err := prepareRole(ctx, s.admin, role); err != nil {
		return fmt.Errorf("prepare the role %s: %w", Role, err)
	}
	settings := baseSettings(pgsession.Major(s.admin))
	var name, value string
	rows, _ := s.admin.Query(ctx, settingsSQL, role, database) // ForEachRow returns the error
	if _, err := pgx.ForEachRow(rows, []any{&name, &value}, func() error { settings[name] = value; return nil }); err != nil {
		return fmt.Errorf("read the role's settings: %w", err)
	}
	maps.Copy(settings, guards)
	if !superuser {
		settings["role"] = role // for "$user" in the search path, and for row security
	}
	login := settings.For(s.admin.Config())
	login.User, login.Database = Role, database
	conn, err := pgsession.Open(ctx, login)
	if err != nil {
		return fmt.Errorf("log in as %s: %w", Role, err)
	}
	s.conn = conn
	return nil
}

func prepareRole(ctx context.Context, admin *pgx.Conn, role string) error {
	names := slices.Sorted(maps.Keys(pgsession.Unlogged))
	var values []string
	for _, name := range names {
		values = append(values, pgsession.Unlogged[name])
	}
	rows, _ := admin.Query(ctx, prepareSQL, role, names, values) // CollectRows returns the error
	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(statements) == 0 {
		return err
	}
	_, err = admin.Exec(ctx, "SET TRANSACTION READ WRITE; SET LOCAL lock_timeout = '50ms';\n"+strings.Join(statements, ";\n"))
	return err
}

// baseSettings leave what steers the planner to the database.
func baseSettings(major int) pgsession.Settings {
	return pgsession.AnyRole(major).Without("search_path", "max_parallel_workers_per_gather").With("application_name", Application)
}

// OpenForeign logs in to a server that is no member, with a user's own login. That server's log may get the statements.
func OpenForeign(ctx context.Context, cfg *pgx.ConnConfig) (*Session, error) {
	settings := baseSettings(0)
	maps.Copy(settings, guards)
	conn, err := pgsession.OpenForeign(ctx, cfg, settings)
	if err != nil {
		return nil, fmt.Errorf("log in: %w", err)
	}
	s := &Session{conn: conn}
	var superuser bool
	err = conn.QueryRow(ctx, `SELECT `+maySuperuser+` FROM pg_catalog.pg_roles r WHERE rolname = session_user`, pgx.QueryExecModeExec).Scan(&superuser)
	if err == nil && superuser {
		err = ErrSuperuser
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Close disconnects. On a member it also ends the server process, which a user's function could keep busy.
func (s *Session) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	var stuck uint32
	if s.conn != nil {
		if s.conn.IsClosed() {
			stuck = s.conn.PgConn().PID()
		}
		_ = s.conn.Close(ctx)
	}
	if s.admin != nil { // if this fails, the lock ends with admin
		_, _ = s.admin.Exec(ctx, `SELECT (SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE pid = $1 AND usename = '`+Role+`'),
			pg_advisory_unlock(`+turnLock+`)`, int64(stuck))
	}
}
