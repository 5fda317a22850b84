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
	connected := false
	drop := func(conn *pgx.Conn) error {
		connected = true
		return s.dropMappingsFrom(ctx, conn)
	}
	err := s.in(ctx, "postgres", drop)
	if !connected { // the user may have dropped that database
		err = s.in(ctx, "template1", drop)
	}
	return err
}

// dropMappingsFrom visits each database. It opens those that admit no connections for that long.
func (s *scrubber) dropMappingsFrom(ctx context.Context, conn *pgx.Conn) error {
	const usable = "datname <> 'template0' AND datconnlimit <> -2" // -2: half dropped
	closed, err := column(ctx, conn, "UPDATE pg_catalog.pg_database SET datallowconn = true WHERE NOT datallowconn AND "+usable+" RETURNING datname::text")
	if err != nil {
		return fmt.Errorf("open the closed databases: %w", err)
	}
	databases, err := column(ctx, conn, "SELECT datname::text FROM pg_catalog.pg_database WHERE "+usable+" ORDER BY datname")
	if err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	var changed []string
	for _, name := range databases {
		err := s.in(ctx, name, func(conn *pgx.Conn) error {
			statements, err := column(ctx, conn, dropMappingsSQL)
			if err != nil || len(statements) == 0 {
				return err
			}
			changed = append(changed, name)
			// A prepared transaction may hold a lock for ever.
			_, err = conn.Exec(ctx, quietSQL+"SET lock_timeout = '10s'; "+strings.Join(statements, "; "))
			return err
		})
		if err != nil {
			return fmt.Errorf("in the database %s: %w", name, err)
		}
	}
	if len(changed) > 0 {
		s.warnings = append(s.warnings, "the user mappings of "+strings.Join(changed, ", ")+" were dropped, so that foreign tables cannot change other servers; --keep-user-mappings keeps them")
	}
	if _, err := conn.Exec(ctx, "UPDATE pg_catalog.pg_database SET datallowconn = false WHERE datname = ANY ($1::name[])", closed); err != nil {
		return fmt.Errorf("close the databases again: %w", err)
	}
	return nil
}
