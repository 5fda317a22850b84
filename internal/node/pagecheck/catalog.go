package pagecheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

const sqlTimeout = 30 * time.Second

// server is what the check needs to know about the local Postgres.
type server struct {
	Checksums bool   `json:"checksums"`
	Version   string `json:"version"` // the directory in each tablespace
	// end is where its WAL ends, and replayed how far its files reflect that. Both are 0 if
	// damage keeps the server from answering.
	end, replayed cluster.LSN
}

const serverSQL = `SELECT current_setting('data_checksums')::bool,
	format('PG_%s_%s', current_setting('server_version_num')::int / 10000, catalog_version_no),
	current_setting('block_size')::int = 8192 AND current_setting('segment_size') = '1GB',
	(CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) ELSE pg_current_wal_lsn() END - '0/0')::bigint,
	(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - '0/0')::bigint
FROM pg_control_system()`

// withSession runs fn in the agent's database.
func (s *Service) withSession(ctx context.Context, fn func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, sqlTimeout)
	defer cancel()
	c, err := s.Connect(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	return fn(ctx, c)
}

// inDatabase runs fn in another database, on a connection like c.
func inDatabase(ctx context.Context, c *pgx.Conn, name string, fn func(*pgx.Conn) error) error {
	other, err := pgsession.OpenIn(ctx, c.Config(), name, "application_name", "holdfast.pages")
	if err != nil {
		return err
	}
	defer func() { _ = other.Close(ctx) }()
	return fn(other)
}

// isDamage reports whether Postgres failed on a corrupt, missing or unreadable file.
func isDamage(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && !collation.IsUnavailable(err) && (slices.Contains([]string{"XX000", "XX001", "XX002", "58030", "58P01"}, e.Code) ||
		e.Routine == "ValidatePgVersion" || e.Routine == "InitPostgres" && strings.Contains(e.Detail, "subdirectory"))
}

// queryServer fails unless Postgres has reached a consistent state. Before that, pages may be torn.
func (s *Service) queryServer(ctx context.Context) (server, error) {
	var x server
	usual := true
	err := s.withSession(ctx, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, serverSQL).Scan(&x.Checksums, &x.Version, &usual, &x.end, &x.replayed)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case isDamage(err) && s.saved.Server.Version != "":
		return s.saved.Server, nil
	case err != nil:
		return x, fmt.Errorf("query Postgres: %w", err)
	case !usual:
		return x, errors.New("this Postgres was built with another block size or segment size")
	}
	s.saved.Server = server{Checksums: x.Checksums, Version: x.Version}
	return x, nil
}

// checkpoint writes the changed pages, so that they can be compared.
func (s *Service) checkpoint(ctx context.Context) error {
	return s.withSession(ctx, func(ctx context.Context, c *pgx.Conn) error {
		_, err := c.Exec(ctx, "CHECKPOINT")
		return err
	})
}

const databasesSQL = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2"

// listCatalog returns the main forks that the catalogs name, and for each database whose catalog
// is damaged the error.
func (s *Service) listCatalog(ctx context.Context) (forks []api.Fork, broken map[string]string, err error) {
	broken = map[string]string{}
	note := func(database string, err error) error {
		e, answered := errors.AsType[*pgconn.PgError](err)
		if isDamage(err) {
			broken[database] = e.Message
		} else if !collation.IsUnavailable(err) && (!answered || e.Code != "3D000" && e.Code != "55000") { // not dropped or closed since
			return err
		}
		return nil
	}
	var databases []string
	err = s.withSession(ctx, func(ctx context.Context, c *pgx.Conn) (err error) {
		rows, _ := c.Query(ctx, databasesSQL)
		databases, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	if err = note("postgres", err); err != nil {
		return nil, nil, err
	}
	for _, name := range databases {
		err := s.withSession(ctx, func(ctx context.Context, c *pgx.Conn) error {
			return inDatabase(ctx, c, name, func(c *pgx.Conn) error {
				rows, _ := c.Query(ctx, "SELECT path FROM pg_class, pg_relation_filepath(oid) path WHERE relpersistence = 'p' AND path IS NOT NULL")
				found, err := pgx.CollectRows(rows, pgx.RowTo[api.Fork])
				forks = append(forks, found...)
				return err
			})
		})
		if err = note(name, err); err != nil {
			return nil, nil, fmt.Errorf("list the relations of database %s: %w", name, err)
		}
	}
	return slices.DeleteFunc(forks, func(f api.Fork) bool { return !validFork(f) }), broken, nil
}

// relationSQL names a relation. An index that is still being built has pages that are not in WAL yet.
const relationSQL = `SELECT CASE WHEN owner.oid IS NULL THEN '' ELSE 'TOAST of ' END ||
	CASE coalesce(owner.relkind, c.relkind) WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' WHEN 'm' THEN 'materialized view' ELSE 'table' END ||
	format(' %I.%I', nspname, coalesce(owner.relname, c.relname)), c.relpersistence = 'p' AND coalesce(i.indisready, true)
FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid
	LEFT JOIN pg_class owner ON owner.reltoastrelid = coalesce(i.indrelid, c.oid)
	JOIN pg_namespace n ON n.oid = coalesce(owner.relnamespace, c.relnamespace)
WHERE c.oid = pg_filenode_relation($1, $2) AND pg_relation_filepath(c.oid) = $3`

// lookUp names the relation of f, and reports whether every member must have the same pages in it.
// Where the catalog is damaged, closed or lacks its locale, that is assumed.
func (s *Service) lookUp(ctx context.Context, f api.Fork) (name string, replicated bool, err error) {
	oid, tablespace, filenode := forkIDs(f)
	database := ""
	err = s.withSession(ctx, func(ctx context.Context, c *pgx.Conn) error {
		query := func(c *pgx.Conn) error {
			return c.QueryRow(ctx, relationSQL, tablespace, filenode, mainFork(f)).Scan(&name, &replicated)
		}
		if oid == 0 {
			return query(c)
		}
		var open bool
		if err := c.QueryRow(ctx, "SELECT datname::text, datallowconn FROM pg_database WHERE oid = $1 AND datconnlimit <> -2", oid).Scan(&database, &open); err != nil || !open {
			name, replicated = "a relation", true
			return err
		}
		return inDatabase(ctx, c, database, query)
	})
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		name, replicated = "a file that no relation uses", false
	case collation.IsUnavailable(err):
		name, replicated = "a relation", true
	case isDamage(err):
		name, replicated = "a system catalog or a relation that it names", true
	case err != nil:
		return "", false, fmt.Errorf("look up %s: %w", f, err)
	}
	if strings.HasSuffix(string(f), "_vm") {
		name = "the visibility map of " + name
	} else if isMapFork(f) {
		name = "the free space map of " + name
	}
	if database != "" {
		name += " in database " + database
	}
	return name, replicated && isMainFork(f), nil
}
