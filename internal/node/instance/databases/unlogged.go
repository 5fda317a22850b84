package databases

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

const unloggedSQL = `SELECT format('%I.%I', nspname, relname), format('%I.%I.%I', current_database(), nspname, relname)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relpersistence = 'u' AND relkind = 'r' AND ($1 OR (pg_stat_file(pg_relation_filepath(c.oid), true)).size > 0) ORDER BY 1`

// UnloggedTables returns the unlogged tables that have rows, as database.schema.table. Standbys
// and backups have none of those rows. A table that cannot be read at once counts.
func (db *Databases) UnloggedTables(ctx context.Context) ([]string, error) {
	return db.unloggedTables(ctx, false)
}

// AllUnloggedTables also returns the empty ones.
func (db *Databases) AllUnloggedTables(ctx context.Context) ([]string, error) {
	return db.unloggedTables(ctx, true)
}

// DisposableSetting lists the unlogged tables that planned work may empty without asking.
const DisposableSetting = "holdfast.disposable_tables"

// ValuedUnloggedTables is UnloggedTables without those in DisposableSetting.
func (db *Databases) ValuedUnloggedTables(ctx context.Context) ([]string, error) {
	var disposable string
	if err := db.sessions.WithNew(ctx, func(c *pgx.Conn) error { return c.QueryRow(ctx, disposableSQL).Scan(&disposable) }); err != nil {
		return nil, err
	}
	tables, err := db.UnloggedTables(ctx)
	return withoutDisposable(tables, disposable), err
}

const disposableSQL = "SELECT coalesce(current_setting('" + DisposableSetting + "', true), '')"

// withoutDisposable drops the tables that match one of the setting's patterns, which commas separate.
func withoutDisposable(tables []string, setting string) []string {
	return slices.DeleteFunc(tables, func(table string) bool {
		return slices.ContainsFunc(strings.Split(setting, ","), func(pattern string) bool {
			pattern = strings.TrimSpace(pattern)
			matches, _ := path.Match(pattern, table)
			return matches || pattern == table
		})
	})
}

func (db *Databases) unloggedTables(ctx context.Context, all bool) (tables []string, err error) {
	c, err := db.sessions.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	rows, _ := c.Query(ctx, "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1")
	databases, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	for _, database := range databases {
		found, err := unloggedIn(ctx, c, database, all)
		tables = append(tables, found...)
		if err != nil && pgsession.SQLState(err) != "3D000" { // not just dropped
			return tables, fmt.Errorf("database %s: %w", database, err)
		}
	}
	return tables, nil
}

func unloggedIn(ctx context.Context, like *pgx.Conn, database string, all bool) (tables []string, err error) {
	c, err := session.ConnectToInspect(ctx, like, database)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	return listUnlogged(ctx, c, all)
}

func listUnlogged(ctx context.Context, c *pgx.Conn, all bool) (tables []string, err error) {
	rows, _ := c.Query(ctx, unloggedSQL, all)
	candidates, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct{ Quoted, Name string }])
	for _, t := range candidates {
		var hasRows bool
		if all || c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM ONLY "+t.Quoted+")").Scan(&hasRows) != nil || hasRows {
			tables = append(tables, t.Name)
		}
	}
	return tables, err
}
