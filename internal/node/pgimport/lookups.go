//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// This file handles check constraints that call the user's functions, which may read other tables.

// lookupsSQL is true if table c, or the domain of one of its columns, has such a constraint.
const lookupsSQL = `c.oid IN (SELECT coalesce(attrelid, conrelid) FROM pg_constraint k
	JOIN pg_depend ON classid = k.tableoid AND objid = k.oid AND refclassid = 'pg_proc'::regclass AND refobjid >= 16384
	LEFT JOIN pg_attribute ON contypid <> 0 AND atttypid = contypid WHERE contype = 'c')`

// wave orders the first copy. Extensions' tables come first, and those whose constraints may look up rows last.
func (t table) wave() int {
	switch {
	case t.Extension:
		return 0
	case t.Lookups:
		return 2
	}
	return 1
}

// rejectsRows reports whether an error can come from the rows that a sample lacks.
func rejectsRows(err error) bool { return hasClass(err, "21", "22", "23", "55", "P0") }

// blamesSample reports whether the target rejected a table's first rows although the source accepts them.
func (t table) blamesSample(ctx context.Context, source *pgx.Conn, limit int, err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || limit == 0 || !t.Lookups || !rejectsRows(err) {
		return false
	}
	checks, err := column[string](ctx, source, `SELECT format('%I WHERE NOT (%s)', relname, pg_get_expr(conbin, conrelid))
		FROM pg_constraint JOIN pg_class c ON c.oid = conrelid WHERE conrelid = $1::regclass AND conname = $2 AND contype = 'c'`, t.Name, e.ConstraintName)
	if err != nil || len(checks) == 0 { // a domain's check, or a function that raised an error
		return err == nil
	}
	results, err := source.PgConn().Exec(ctx, fmt.Sprintf("%sSELECT FROM (SELECT * FROM ONLY %s LIMIT %d) %s LIMIT 1", t.preludeSQL(), t.Name, limit, checks[0])).ReadAll()
	return err == nil && len(results[len(results)-1].Rows) == 0
}
