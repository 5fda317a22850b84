package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/logincheck"
)

// A Resort is the work in one database whose collations sort differently in the new version.
type Resort struct {
	Database   string
	Collations []collation.Use // Recorded is the version before the upgrade
	Dependents []collation.Dependent
}

// Bytes asks the running server how much the work reads: a table counts once for each of its indexes.
func (r Resort) Bytes(ctx context.Context, superuser *pgx.ConnConfig) (bytes int64, err error) {
	var names []string
	for _, d := range r.Dependents {
		names = append(names, d.Name)
	}
	err = inDatabase(ctx, superuser, r.Database, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT coalesce(sum(pg_relation_size(coalesce(indrelid, rel))), 0)::bigint
			FROM unnest($1::text[]) name CROSS JOIN to_regclass(name) rel LEFT JOIN pg_index ON indexrelid = rel`, names).Scan(&bytes)
	})
	return bytes, err
}

// Finish starts the upgraded directory without clients. It proves that every role that could log in
// still can, and rebuilds the indexes whose collation has changed. Its error may join several.
func (j Job) Finish(ctx context.Context) (resorts []Resort, err error) {
	settings := []string{"fsync=on"}
	if j.Rehearsal {
		settings = []string{"fsync=off"}
	}
	err = j.withServer(ctx, j.New, settings, func(superuser *pgx.ConnConfig) error {
		c, err := pgx.ConnectConfig(ctx, superuser)
		if err != nil {
			return err
		}
		defer func() { _ = c.Close(ctx) }()
		failures, err := tryLogins(ctx, c, superuser)
		if err != nil {
			return err
		}
		var problems []error
		for _, f := range logincheck.Distinct(logincheck.Since(j.Facts.loginFailures, failures)) {
			problems = append(problems, fmt.Errorf("with PostgreSQL %d, %w", j.New.Major, f))
		}
		databases, err := listDatabases(ctx, c)
		for _, database := range databases {
			problems = append(problems, inDatabase(ctx, superuser, database, func(c *pgx.Conn) error {
				r, err := j.resort(ctx, c)
				if len(r.Dependents) > 0 {
					resorts = append(resorts, r)
				}
				return err
			}))
		}
		return errors.Join(append(problems, err)...)
	})
	return resorts, err
}

// changed returns those of the new version's collations that may sort differently than before.
// The new catalog does not tell: initdb has recorded the new versions for its own collations.
func changed(before, after []collation.Use, oldMajor, newMajor int) (uses []collation.Use) {
	for _, u := range after {
		i := slices.IndexFunc(before, func(b collation.Use) bool { return b.Database == u.Database && b.Name == u.Name })
		differs := u.Mismatch() || i < 0 && u.Provider == collation.ICU // unknown, if it came into use after the check
		if i >= 0 {
			old := before[i]
			differs = differs || old.Mismatch() || old.Actual != u.Actual && (u.Provider == collation.ICU || old.Actual != "" && u.Actual != "")
			if u.Recorded = old.Actual; old.Mismatch() {
				u.Recorded = old.Recorded
			}
		}
		// From 18 on, text search and pg_trgm fold case with the database's provider instead of libc.
		if differs || u.OID == collation.DefaultOID && u.Provider != collation.Libc && oldMajor < 18 && newMajor >= 18 {
			uses = append(uses, u)
		}
	}
	return uses
}

func (j Job) resort(ctx context.Context, c *pgx.Conn) (r Resort, err error) {
	uses, err := collation.Uses(ctx, c)
	if err != nil {
		return r, err
	}
	r = Resort{Database: c.Config().Database, Collations: changed(j.Facts.Collations, uses, j.Old.Major, j.New.Major)}
	if len(r.Collations) > 0 {
		if r.Dependents, err = collation.Dependents(ctx, c, r.Collations); err != nil {
			return r, err
		}
	}
	if len(r.Dependents) > 0 {
		if !j.Copy && !j.Rehearsal {
			return r, fmt.Errorf("%s was created after the check, and its collation changes: run the command again", r.Dependents[0].Name)
		}
		if err := inDatabase(ctx, withOwnSettings(c.Config(), j.New.Major), r.Database, func(c *pgx.Conn) error { return j.rebuild(ctx, c, r.Dependents) }); err != nil {
			return r, errors.Unwrap(err) // the caller names the database
		}
	}
	return r, collation.Refresh(ctx, c)
}

// rebuild makes the indexes anew, and then checks that the partitions' rows are still in bounds.
func (j Job) rebuild(ctx context.Context, c *pgx.Conn, all []collation.Dependent) error {
	for _, d := range all {
		if d.Bound != "" {
			continue
		}
		if _, err := c.Exec(ctx, "REINDEX INDEX "+d.Name); err != nil {
			return fmt.Errorf("index %s cannot be rebuilt with the new collation version (%w): correct its rows or its definition, or drop it", d.Name, err)
		}
	}
	if _, err := c.Exec(ctx, "SET search_path = pg_catalog; SET constraint_exclusion = off; SET standard_conforming_strings = on"); err != nil {
		return err
	}
	for _, d := range all {
		if d.Bound == "" || j.Rehearsal { // the planner would read indexes, whose files are empty
			continue
		}
		var misplaced int64
		if err := c.QueryRow(ctx, "SELECT count(*) FROM ONLY "+d.Name+" WHERE NOT ("+d.Bound+")").Scan(&misplaced); err != nil {
			return fmt.Errorf("check the bounds of partition %s: %w", d.Name, err)
		}
		if misplaced > 0 {
			return fmt.Errorf("with the new collation version, %d rows of partition %s are outside its bounds: move them out, and insert them again after the upgrade", misplaced, d.Name)
		}
	}
	return nil
}
