package copyrows

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
)

// This file handles check constraints that call the user's functions. Such a function may look up
// rows in other tables. The constraint then fails if those tables are still empty, or hold only the
// sample of a rehearsal.

// copyWave returns the round of the first copy, from 0 to 2, in which t is filled. The tables of
// extensions come first, and the tables whose constraints may look up rows come last.
func copyWave(t catalog.Table) int {
	switch {
	case t.Extension:
		return 0
	case t.Lookups:
		return 2
	}
	return 1
}

// RejectsRows reports whether err can be caused by rows that a sample lacks. The SQLSTATE classes are
// cardinality violation, data exception, constraint violation, object not in prerequisite state and PL/pgSQL error.
func RejectsRows(err error) bool { return pgsql.HasClass(err, "21", "22", "23", "55", "P0") }

// failedOnlyAsSample reports whether copyErr arose only because a rehearsal copies a sample: the target
// rejected the first limit rows of t, but they satisfy the same constraint on the source.
// A limit of 0 means a full copy.
func failedOnlyAsSample(ctx context.Context, t catalog.Table, source *pgx.Conn, limit int, copyErr error) bool {
	if limit == 0 || !t.Lookups {
		return false
	}
	pgErr, ok := errors.AsType[*pgconn.PgError](copyErr)
	if !ok || !RejectsRows(copyErr) {
		return false
	}
	violationFilters, err := pgsql.Column[string](ctx, source, `SELECT format('%I WHERE NOT (%s)', relname, pg_get_expr(conbin, conrelid))
		FROM pg_constraint JOIN pg_class c ON c.oid = conrelid WHERE conrelid = $1::regclass AND conname = $2 AND contype = 'c'`, t.Name, pgErr.ConstraintName)
	if err != nil {
		return false
	}
	if len(violationFilters) == 0 { // a domain's check failed or a function raised an error, so there is nothing to test
		return true
	}
	findViolation := fmt.Sprintf("%sSELECT FROM (SELECT * FROM ONLY %s LIMIT %d) %s LIMIT 1", t.PreludeSQL(), t.Name, limit, violationFilters[0])
	results, err := source.PgConn().Exec(ctx, findViolation).ReadAll()
	if err != nil {
		return false
	}
	return len(results[len(results)-1].Rows) == 0
}
