package usage

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

const hasTablesSQL = `EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind = 'r' AND oid IS DISTINCT FROM to_regclass('holdfast.epochs'))`

// accessSQL returns an access for each application database. The database postgres is an
// application's if it has tables or is the only one. Applications log in as a database's owner or
// as an ordinary role, or else as a superuser. The most specific setting wins.
const accessSQL = `WITH databases AS (SELECT * FROM pg_database WHERE NOT datistemplate AND datconnlimit <> -2),
	ordinary AS (SELECT oid FROM pg_authid WHERE rolcanlogin AND NOT rolsuper AND rolname !~ '^holdfast_(replication|rewind|explain|undo)$'),
	sessions AS MATERIALIZED (SELECT datid, usesysid FROM pg_stat_activity WHERE backend_type = 'client backend'),
	logins AS NOT MATERIALIZED (SELECT d.oid AS datid, rolname, CASE
		WHEN NOT datallowconn THEN 'ALLOW_CONNECTIONS is false'
		WHEN NOT rolsuper AND 0 IN (datconnlimit, rolconnlimit) THEN 'CONNECTION LIMIT is 0'
		WHEN (SELECT c ~* '=(on|t|y|1)' FROM pg_db_role_setting, unnest(setconfig) c
			WHERE setdatabase IN (0, d.oid) AND setrole IN (0, r.oid) AND starts_with(c, 'default_transaction_read_only=')
			ORDER BY setrole = 0, setdatabase = 0 LIMIT 1) THEN 'ALTER DATABASE or ALTER ROLE has set default_transaction_read_only' END AS why,
		CASE WHEN rolsuper THEN NULL
		WHEN rolconnlimit > 0 AND rolconnlimit <= (SELECT count(*) FROM sessions WHERE usesysid = r.oid) THEN 'the role''s CONNECTION LIMIT of ' || rolconnlimit
		WHEN datconnlimit > 0 AND datconnlimit <= (SELECT count(*) FROM sessions WHERE datid = d.oid) THEN 'the database''s CONNECTION LIMIT of ' || datconnlimit END AS reached
	FROM databases d JOIN pg_authid r ON rolcanlogin AND has_database_privilege(r.oid, d.oid, 'CONNECT')
		AND (r.oid = datdba OR r.oid IN (TABLE ordinary) OR rolsuper AND rolname <> 'holdfast_rescue' AND NOT EXISTS (TABLE ordinary)))
SELECT datname::text, datallowconn, EXISTS (SELECT FROM logins WHERE datid = d.oid AND why IS NULL AND reached IS NULL) AS open,
	coalesce((SELECT format('for %I in database %I, %s is reached', rolname, datname, reached) FROM logins WHERE datid = d.oid AND why IS NULL AND reached IS NOT NULL ORDER BY rolname LIMIT 1), ''),
	coalesce((SELECT format('for %I in database %I, %s', rolname, datname, why) FROM logins WHERE datid = d.oid AND why IS NOT NULL ORDER BY rolname LIMIT 1), '')
FROM databases d WHERE datname <> 'postgres' OR NOT EXISTS (SELECT FROM databases WHERE datname <> 'postgres') OR current_database() = 'postgres' AND ` + hasTablesSQL + `
ORDER BY datname`

// access says whether a new session of an application could write in a database.
type access struct {
	Database    string
	Connectable bool
	Open        bool   // to some role
	Full        string // why a role that may write is refused for now
	Unwritable  string // why a role may not write
}

func (a access) blocked() bool { return !a.Open && a.Full+a.Unwritable != "" }

// refusal returns the texts of alarm.ConnectionsFull and alarm.DatabasesReadOnly. An open database without
// tables does not make up for a blocked one that has some.
func refusal(all []access, hasTables func(access) bool) (full, unwritable string) {
	blocked := slices.DeleteFunc(slices.Clone(all), func(a access) bool { return !a.blocked() })
	if len(blocked) > 0 && slices.ContainsFunc(all, func(a access) bool { return a.Open }) {
		if slices.ContainsFunc(all, func(a access) bool { return a.Open && hasTables(a) }) {
			return "", ""
		}
		blocked = slices.DeleteFunc(blocked, func(a access) bool { return !a.Connectable || !hasTables(a) })
	}
	if i := slices.IndexFunc(blocked, func(a access) bool { return a.Full != "" }); i >= 0 {
		return "new clients are refused: " + blocked[i].Full, ""
	} else if len(blocked) > 0 {
		return "", "no application database takes writes: " + blocked[0].Unwritable
	}
	return "", ""
}

// tablesSeen is a remembered answer of hasTablesSQL.
type tablesSeen struct {
	has   bool
	until time.Time
}

// checkAccess returns what refusal does for this server.
func (w *Watch) checkAccess(ctx context.Context, conn *pgx.Conn) (full, unwritable string, err error) {
	rows, _ := conn.Query(ctx, accessSQL)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[access])
	maps.DeleteFunc(w.tables, func(_ string, s tablesSeen) bool { return time.Now().After(s.until) })
	full, unwritable = refusal(all, func(a access) bool { return w.hasTables(ctx, conn, a.Database) })
	return full, unwritable, err
}

// hasTables takes a database that it cannot read to have some.
func (w *Watch) hasTables(ctx context.Context, like *pgx.Conn, database string) bool {
	if seen, ok := w.tables[database]; ok {
		return seen.has
	}
	ctx, cancel := context.WithTimeout(ctx, vacuumTimeout)
	defer cancel()
	seen := tablesSeen{true, time.Now().Add(interval)}
	if conn, err := w.Connect(ctx, like, database); err == nil {
		if conn.QueryRow(ctx, "SELECT "+hasTablesSQL).Scan(&seen.has) == nil && seen.has {
			seen.until = time.Now().Add(10 * time.Minute) // a database may be read-only for years
		}
		_ = conn.Close(ctx)
	}
	if w.tables == nil {
		w.tables = map[string]tablesSeen{}
	}
	w.tables[database] = seen
	return seen.has
}
