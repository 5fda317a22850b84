package pgupgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/logincheck"
	"github.com/holdfast-db/holdfast/internal/postgres/nameclash"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// A Resort is the work in one database whose indexes the new version may read differently.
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

// Finish starts the upgraded directory without clients. It adds what pg_upgrade leaves out, proves
// that every role that could log in still can, and rebuilds the indexes that may have become wrong.
// Its error may join several.
func (j Job) Finish(ctx context.Context) (resorts []Resort, err error) {
	settings := []string{"fsync=on"}
	if j.Rehearsal {
		settings = []string{"fsync=off"}
	}
	err = j.withServer(ctx, j.New, settings, func(superuser *pgx.ConnConfig) error {
		c, err := pgsession.Open(ctx, superuser)
		if err != nil {
			return err
		}
		defer func() { _ = c.Close(ctx) }()
		for _, carry := range []func(context.Context, *pgx.Conn) error{j.carryUndumped, j.carryGrantors, j.carryOrigins} {
			if err := carry(ctx, c); err != nil {
				return err
			}
		}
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
				if err != nil || j.Note == nil {
					return err
				}
				clashes, err := nameclash.Find(ctx, c, j.Facts.builtins)
				for _, text := range clashes.Notes(j.New.Major) {
					j.Note("in database " + database + ", " + text)
				}
				return err
			}))
		}
		return errors.Join(append(problems, err)...)
	})
	return resorts, err
}

// Event triggers are muted by giving them an event that the server does not know. Before version
// 17, no setting stops those that are enabled ALWAYS.
const (
	muteSQL   = "UPDATE pg_event_trigger SET evtevent = '-' || evtevent; "
	unmuteSQL = "; UPDATE pg_event_trigger SET evtevent = ltrim(evtevent, '-')"
)

// carryUndumped repeats the changes to built-in objects, and the settings for all roles. Those are
// copied as stored, so that the trial logins judge them.
func (j Job) carryUndumped(ctx context.Context, c *pgx.Conn) error {
	for _, d := range j.Facts.Databases {
		for _, change := range d.Undumped {
			if change.SQL == "" {
				continue
			}
			if err := inDatabase(ctx, c.Config(), d.Name, func(c *pgx.Conn) error { return c.PgConn().Exec(ctx, muteSQL+change.SQL+unmuteSQL).Close() }); err != nil {
				return fmt.Errorf("PostgreSQL %d cannot keep %s (%w): undo that, and repeat it after the upgrade", j.New.Major, change, err)
			}
		}
	}
	if len(j.Facts.allRoles) == 0 {
		return nil
	}
	_, err := c.Exec(ctx, "INSERT INTO pg_db_role_setting SELECT 0, 0, $1::text[] WHERE NOT EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0)", j.Facts.allRoles)
	return err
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
			u.Recorded = old.Actual
			if old.Mismatch() {
				u.Recorded = old.Recorded
			}
		}
		// From 18 on, text search and pg_trgm fold case with the database's provider instead of libc.
		// The builtin provider folds case with each major version's own Unicode tables.
		if differs || u.Provider == collation.Builtin && u.Locale != "C" || u.OID == collation.DefaultOID && u.Provider != collation.Libc && oldMajor < 18 && newMajor >= 18 {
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
	if r.Dependents, err = collation.Dependents(ctx, c, r.Collations); err != nil {
		return r, err
	}
	if len(r.Dependents) > 0 {
		if !j.Copy && !j.Rehearsal {
			return r, fmt.Errorf("%s was created after the check, and the new version may read it differently: run the command again", r.Dependents[0].Name)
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
		if err := withOwnersPath(ctx, c, d, func() error { return c.PgConn().Exec(ctx, "REINDEX INDEX "+d.Name).Close() }); err != nil {
			return fmt.Errorf("index %s cannot be rebuilt with PostgreSQL %d (%w): %s", d.Name, j.New.Major, err, cmp.Or(pathAdvice(err.Error()), "correct its rows or its definition, or drop it"))
		}
	}
	if _, err := c.Exec(ctx, "SET constraint_exclusion = off; SET standard_conforming_strings = on"); err != nil {
		return err
	}
	for _, d := range all {
		if d.Bound == "" || j.Rehearsal { // the planner would read indexes, whose files are empty
			continue
		}
		var misplaced int64
		if err := withOwnersPath(ctx, c, d, func() error {
			return c.QueryRow(ctx, "SELECT count(*) FROM ONLY "+d.Name+" WHERE NOT ("+d.Bound+")").Scan(&misplaced)
		}); err != nil {
			return fmt.Errorf("check the bounds of partition %s: %w", d.Name, err)
		}
		if misplaced > 0 {
			return fmt.Errorf("with PostgreSQL %d, %d rows of partition %s are outside its bounds: move them out, and insert them again after the upgrade", j.New.Major, misplaced, d.Name)
		}
	}
	return nil
}

// pinPathSQL gives the functions of the relation $1 the search_path of its owner's sessions, or
// else $2, followed by their own schema. With $3, they run as their owners and not as a superuser.
const pinPathSQL = `UPDATE pg_proc p SET prosecdef = prosecdef OR $3, proconfig = CASE WHEN ` + usesCallersPathSQL + ` THEN
	proconfig || format('search_path=%s, %s', coalesce((SELECT substr(item, 13) FROM pg_db_role_setting, unnest(setconfig) item
		WHERE item LIKE 'search_path=%' AND setrole = (SELECT relowner FROM pg_class WHERE oid = $1::text::regclass)
			AND setdatabase IN (SELECT 0::oid UNION SELECT oid FROM pg_database WHERE datname = current_database())
		ORDER BY setdatabase DESC LIMIT 1), nullif($2, ''), 'pg_catalog'), pronamespace::regnamespace) ELSE proconfig END
FROM (SELECT oid, prosecdef, proconfig FROM pg_proc) was (id, definer, config)
WHERE p.oid = id AND id >= 16384 AND prolang NOT IN (12, 13) AND id IN (
	SELECT coalesce(oprcode::oid, refobjid) FROM pg_depend LEFT JOIN pg_operator o ON (o.tableoid, o.oid) = (refclassid, refobjid)
	WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) AND classid = 'pg_class'::regclass
	AND objid IN (SELECT $1::text::regclass UNION SELECT pg_partition_ancestors($1::text::regclass)))
RETURNING format('UPDATE pg_proc SET prosecdef = %L, proconfig = %L WHERE oid = %s', definer, config, id)`

// withOwnersPath runs fn in a transaction whose search_path is pg_catalog, while d's functions find
// names as they do for the application. From version 17 on, REINDEX ignores the session's path.
func withOwnersPath(ctx context.Context, c *pgx.Conn, d collation.Dependent, fn func() error) error {
	return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		var path string
		if err := tx.QueryRow(ctx, "SHOW search_path").Scan(&path); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SET LOCAL search_path = pg_catalog"); err != nil {
			return err
		}
		rows, _ := tx.Query(ctx, pinPathSQL, d.Name, path, d.Bound != "")
		undo, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err == nil {
			err = fn()
		}
		if err == nil && len(undo) > 0 {
			_, err = tx.Exec(ctx, strings.Join(undo, ";"))
		}
		return err
	})
}
