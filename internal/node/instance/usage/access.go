package usage

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
)

// unwritableSQL returns a row if no application could write in any of its databases. The database
// postgres is an application's if it has tables or is the only one. Applications log in as a
// database's owner or as an ordinary role, or else as a superuser. The most specific setting wins.
const unwritableSQL = `WITH databases AS (SELECT * FROM pg_database WHERE NOT datistemplate AND datconnlimit <> -2),
	ordinary AS (SELECT oid FROM pg_authid WHERE rolcanlogin AND NOT rolsuper AND rolname NOT IN ('holdfast_replication', 'holdfast_rewind')),
	logins AS NOT MATERIALIZED (SELECT datname, rolname, CASE
		WHEN NOT datallowconn THEN 'ALLOW_CONNECTIONS is false'
		WHEN NOT rolsuper AND 0 IN (datconnlimit, rolconnlimit) THEN 'CONNECTION LIMIT is 0'
		WHEN (SELECT c ~* '=(on|t|y|1)' FROM pg_db_role_setting, unnest(setconfig) c
			WHERE setdatabase IN (0, d.oid) AND setrole IN (0, r.oid) AND starts_with(c, 'default_transaction_read_only=')
			ORDER BY setrole = 0, setdatabase = 0 LIMIT 1) THEN 'ALTER DATABASE or ALTER ROLE has set default_transaction_read_only' END AS why
	FROM databases d JOIN pg_authid r ON rolcanlogin AND has_database_privilege(r.oid, d.oid, 'CONNECT')
		AND (r.oid = datdba OR r.oid IN (TABLE ordinary) OR rolsuper AND rolname <> 'holdfast_rescue' AND NOT EXISTS (TABLE ordinary))
	WHERE datname <> 'postgres' OR NOT EXISTS (SELECT FROM databases WHERE datname <> 'postgres') OR current_database() = 'postgres'
		AND EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind = 'r' AND oid IS DISTINCT FROM to_regclass('holdfast.epochs')))
SELECT format('no application database takes writes: for %I in database %I, %s', rolname, datname, why) FROM logins
WHERE NOT EXISTS (SELECT FROM logins WHERE why IS NULL) ORDER BY datname, rolname LIMIT 1`

// unwritable returns the text of AlarmUnwritable.
func unwritable(ctx context.Context, conn *pgx.Conn) (text string, err error) {
	if err = conn.QueryRow(ctx, unwritableSQL).Scan(&text); errors.Is(err, pgx.ErrNoRows) {
		return "", nil
	}
	return text, err
}
