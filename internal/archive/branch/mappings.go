package branch

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

const dropMappingsSQL = `SELECT pg_catalog.format('DROP USER MAPPING FOR %s SERVER %I', CASE umuser WHEN 0 THEN 'PUBLIC' ELSE pg_catalog.quote_ident(usename) END, srvname)
	FROM pg_catalog.pg_user_mappings`

// dropMappings keeps the foreign tables of a branch that is not scrubbed from reaching other servers. It changes nothing else.
func (s *scrubber) dropMappings(ctx context.Context) error {
	var changed []string
	err := s.inAny(ctx, func(home *pgx.Conn) error {
		return s.eachDatabase(ctx, home, func(name string, conn *pgx.Conn) error {
			statements, err := column(ctx, conn, dropMappingsSQL)
			if err != nil || len(statements) == 0 {
				return err
			}
			changed = append(changed, name)
			_, err = conn.Exec(ctx, impatientSQL+strings.Join(statements, "; "))
			return err
		})
	})
	if err != nil {
		return fmt.Errorf("drop the user mappings, which --keep-user-mappings would skip: %w", err)
	}
	if len(changed) > 0 {
		s.warnings = append(s.warnings, "the user mappings of "+strings.Join(changed, ", ")+" were dropped, so that foreign tables cannot change other servers; --keep-user-mappings keeps them")
	}
	return nil
}

// impatientSQL is for a copy in which a prepared transaction may hold a lock for ever.
const impatientSQL = quietSQL + "SET lock_timeout = '10s'; "

// inAny runs f in the database postgres, or in template1 if the user has dropped that.
func (s *scrubber) inAny(ctx context.Context, f func(*pgx.Conn) error) error {
	connected := false
	err := s.in(ctx, "postgres", func(conn *pgx.Conn) error {
		connected = true
		return f(conn)
	})
	if !connected {
		err = s.in(ctx, "template1", f)
	}
	return err
}

// eachDatabase visits each database. It opens those that admit no connections for that long.
func (s *scrubber) eachDatabase(ctx context.Context, home *pgx.Conn, visit func(name string, conn *pgx.Conn) error) error {
	const usable = "datname <> 'template0' AND datconnlimit <> -2" // -2: half dropped
	closed, err := column(ctx, home, "UPDATE pg_catalog.pg_database SET datallowconn = true WHERE NOT datallowconn AND "+usable+" RETURNING datname::text")
	if err != nil {
		return fmt.Errorf("open the closed databases: %w", err)
	}
	databases, err := column(ctx, home, "SELECT datname::text FROM pg_catalog.pg_database WHERE "+usable+" ORDER BY datname")
	if err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	for _, name := range databases {
		if err := s.in(ctx, name, func(conn *pgx.Conn) error { return visit(name, conn) }); err != nil {
			return fmt.Errorf("in the database %s: %w", name, err)
		}
	}
	if _, err := home.Exec(ctx, "UPDATE pg_catalog.pg_database SET datallowconn = false WHERE datname = ANY ($1::name[])", closed); err != nil {
		return fmt.Errorf("close the databases again: %w", err)
	}
	return nil
}
