//go:build linux

package operatecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// appDatabasesSQL lists the databases that belong to an ordinary role.
const appDatabasesSQL = `(SELECT d.oid, datname, datdba, rolname AS owner FROM pg_database d JOIN pg_roles r ON r.oid = datdba
	WHERE NOT rolsuper AND NOT datistemplate AND datname <> 'postgres') app`

// becomeOwnerScript pins the search path for its query, because the owner can set the database's.
const becomeOwnerScript = `\set holdfast_quiet :QUIET
\set QUIET on
BEGIN;
SET LOCAL search_path = pg_catalog, pg_temp;
SELECT count(*) > 0 AS is_app, min(owner::text) AS owner FROM ` + appDatabasesSQL + `
	WHERE datname = current_database() AND current_user = '` + localnode.Superuser + `' \gset holdfast_
COMMIT;
\if :holdfast_is_app
SET ROLE :"holdfast_owner";
\echo 'This session acts as' :"holdfast_owner"', which owns the database. For the superuser, run RESET ROLE.'
\endif
\set QUIET :holdfast_quiet
`

// writeStartupFile returns a temporary file that psql reads in place of the user's, which it includes.
func writeStartupFile(env command.Env) (string, error) {
	script := becomeOwnerScript
	own := cmp.Or(env.Getenv("PSQLRC"), filepath.Join(env.Getenv("HOME"), ".psqlrc"))
	if _, err := os.Stat(own); err == nil {
		script += `\include '` + strings.NewReplacer(`\`, `\\`, "'", "''", "\n", `\n`).Replace(own) + "'\n"
	}
	f, err := os.CreateTemp("", "holdfast-psqlrc-")
	if err != nil {
		return "", err
	}
	_, err = f.WriteString(script)
	if err := errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}

// superuserTables finds the tables and views that the superuser owns in applications' databases.
type superuserTables struct{ socket string }

// ownedTable is a row of ownedSQL.
type ownedTable struct {
	Database string
	OID      uint32
}

// ownedSQL reads a shared catalog, so one session covers every database that a script may have entered.
const ownedSQL = `SELECT datname::text, objid FROM pg_shdepend JOIN ` + appDatabasesSQL + ` ON app.oid = dbid
	WHERE refclassid = 'pg_authid'::regclass AND refobjid = to_regrole('` + localnode.Superuser + `') AND classid = 'pg_class'::regclass AND deptype = 'o'`

// unreadableSQL leaves out the tables of extensions, and partitions, which are read through their parents.
const unreadableSQL = `SELECT format('%I cannot read the new table %s in %I. To hand it over, run there: ALTER TABLE %2$s OWNER TO %1$I;', owner, c.oid::regclass, datname)
	FROM pg_class c JOIN ` + appDatabasesSQL + ` ON datname = current_database()
	WHERE c.oid = ANY ($1::oid[]) AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't' AND NOT relispartition
		AND NOT has_any_column_privilege(datdba, c.oid, 'SELECT')
		AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e')) ORDER BY c.oid`

func (t superuserTables) list(ctx context.Context) ([]ownedTable, error) {
	return queryLocal(ctx, t.socket, "postgres", pgx.RowToStructByPos[ownedTable], ownedSQL)
}

// warnOfNew names the tables that are not in before, and that their database's owner cannot read.
// It stays silent if the server does not answer.
func (t superuserTables) warnOfNew(ctx context.Context, w io.Writer, before []ownedTable) {
	known, added := map[ownedTable]bool{}, map[string][]uint32{}
	for _, table := range before {
		known[table] = true
	}
	after, _ := t.list(ctx)
	for _, table := range after {
		if !known[table] {
			added[table.Database] = append(added[table.Database], table.OID)
		}
	}
	for _, database := range slices.Sorted(maps.Keys(added)) {
		warnings, _ := queryLocal(ctx, t.socket, database, pgx.RowTo[string], unreadableSQL, added[database])
		for _, text := range warnings {
			fmt.Fprintln(w, "Warning: "+text)
		}
	}
}

// queryLocal runs one short query as the superuser.
func queryLocal[T any](ctx context.Context, socket, database string, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	config, err := pgsession.Local(socket, localnode.Superuser, database, pgsession.Superuser(0))
	if err != nil {
		return nil, err
	}
	c, err := pgsession.Open(ctx, config)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close(ctx) }()
	rows, _ := c.Query(ctx, sql, args...) // CollectRows returns the error
	return pgx.CollectRows(rows, scan)
}
