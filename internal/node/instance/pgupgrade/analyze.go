package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// tablesSQL includes partitioned parents, which vacuumdb and autovacuum skip. Before version 18
// ANALYZE descends from the root, so the levels between need no entry.
const tablesSQL = `SELECT format('%s.%I', relnamespace::regnamespace, relname), relkind = 'p' FROM pg_class
WHERE relpersistence <> 't' AND (relkind IN ('r', 'm') OR relkind = 'p' AND (NOT relispartition OR $1)) ORDER BY 2, relpages DESC`

type table struct {
	Name   string
	Parent bool
}

// analysis is one run of Analyze.
type analysis struct {
	superuser *pgx.ConnConfig
	major     int

	mu     sync.Mutex
	failed map[string]bool // tables
	first  error
}

// Analyze gathers the planner's statistics in every database. A table that fails does not stop
// the others, and makes the error a *TablesError.
func Analyze(ctx context.Context, superuser *pgx.ConnConfig, major int) error {
	var databases []string
	err := inDatabase(ctx, superuser, superuser.Database, func(c *pgx.Conn) (err error) {
		databases, err = listDatabases(ctx, c)
		return err
	})
	if err != nil {
		return err
	}
	a := &analysis{superuser: superuser, major: major, failed: map[string]bool{}}
	targets := []string{"1", "10", ""} // rough statistics first, because clients are running
	if major >= 18 {                   // pg_upgrade has kept better ones than those
		targets = targets[2:]
	}
	for _, target := range targets {
		for _, database := range databases {
			if err := a.database(ctx, database, target); err != nil && pgsession.SQLState(err) != undefinedDatabase {
				return err
			}
		}
	}
	if a.first != nil {
		return &TablesError{Count: len(a.failed), First: a.first}
	}
	return nil
}

// TablesError says that ANALYZE fails on some tables, and would fail again.
type TablesError struct {
	Count int
	First error
}

func (e *TablesError) Error() string {
	return fmt.Sprintf("it failed for %d of the tables, first for %v", e.Count, e.First)
}

// Clients may drop things meanwhile.
const undefinedDatabase, undefinedSchema, undefinedTable = "3D000", "3F000", "42P01"

func (a *analysis) database(ctx context.Context, database, target string) error {
	var tables []table
	err := inDatabase(ctx, a.superuser, database, func(c *pgx.Conn) (err error) {
		rows, _ := c.Query(ctx, tablesSQL, a.major >= 18)
		tables, err = pgx.CollectRows(rows, pgx.RowToStructByPos[table])
		return err
	})
	if err != nil {
		return err
	}
	queue := make(chan table, len(tables))
	for _, t := range tables {
		if !t.Parent || target == "" {
			queue <- t
		}
	}
	close(queue)
	cfg := withOwnSettings(a.superuser, a.major)
	if target != "" {
		cfg.RuntimeParams["default_statistics_target"], cfg.RuntimeParams["vacuum_cost_delay"] = target, "0"
	}
	workers, ctx := errgroup.WithContext(ctx)
	for range min(runtime.NumCPU(), 4) {
		workers.Go(func() error {
			return inDatabase(ctx, cfg, database, func(c *pgx.Conn) error { return a.work(ctx, c, queue) })
		})
	}
	return workers.Wait()
}

func (a *analysis) work(ctx context.Context, c *pgx.Conn, queue <-chan table) error {
	for t := range queue {
		sql := "ANALYZE " + t.Name
		if t.Parent && a.major >= 18 {
			sql = "ANALYZE ONLY " + t.Name
		}
		_, err := c.Exec(ctx, sql)
		if err != nil && c.IsClosed() {
			return err
		}
		if err != nil && !isDropped(err) {
			name := t.Name + " in database " + c.Config().Database
			a.mu.Lock()
			a.failed[name] = true
			if a.first == nil {
				a.first = fmt.Errorf("%s: %w", name, err)
			}
			a.mu.Unlock()
		}
	}
	return nil
}

// isDropped tells a missing table from an index's function that misses one, which has a context.
func isDropped(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Where == "" && (pg.Code == undefinedTable || pg.Code == undefinedSchema)
}
