package changes

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// ReadCatalog reads a database's names on the server of c, which is a superuser's session. The
// Catalog of a database that is gone or closed has no tables.
func ReadCatalog(ctx context.Context, c *pgx.Conn, database uint32) (Catalog, error) {
	catalog := Catalog{schemas: map[uint32]string{}, parents: map[uint32]uint32{}}
	if database != 0 {
		var open bool
		err := c.QueryRow(ctx, "SELECT datname, datallowconn FROM pg_database WHERE oid = $1", database).Scan(&catalog.name, &open)
		if errors.Is(err, pgx.ErrNoRows) || err == nil && !open {
			return catalog, nil
		} else if err != nil {
			return catalog, fmt.Errorf("look up the database with OID %d: %w", database, err)
		}
		if c, err = pgsession.OpenIn(ctx, c.Config(), catalog.name); err != nil {
			return catalog, fmt.Errorf("connect to the database %s: %w", catalog.name, err)
		}
		defer c.Close(ctx) //nolint:errcheck // it has only read
	}
	var row class
	var schema, kind, persistence string
	var parent uint32
	rows, _ := c.Query(ctx, `SELECT c.oid, relnamespace, coalesce(pg_relation_filenode(c.oid), 0), relname, reltuples, relkind::text, relpersistence::text, nspname,
		coalesce((SELECT inhparent FROM pg_inherits WHERE inhrelid = c.oid AND inhseqno = 1), 0)
		FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 't', 'm')`) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&row.oid, &row.schema, &row.file, &row.name, &row.rows, &kind, &persistence, &schema, &parent}, func() error {
		row.kind, row.persistence, catalog.schemas[row.schema] = kind[0], persistence[0], schema
		catalog.parents[row.oid] = parent
		catalog.add(row)
		return nil
	})
	if err != nil {
		return catalog, fmt.Errorf("list the tables of the database %s: %w", catalog.name, err)
	}
	const referencesSQL = `WITH names AS (SELECT c.oid, nspname || '.' || relname AS name FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace)
		SELECT coalesce(jsonb_object_agg(name, parents), '{}') FROM (SELECT child.name, array_agg(parent.name) AS parents
			FROM pg_constraint JOIN names child ON child.oid = conrelid JOIN names parent ON parent.oid = confrelid WHERE conparentid = 0 GROUP BY 1) k`
	if err := c.QueryRow(ctx, referencesSQL).Scan(&catalog.references); err != nil {
		return catalog, fmt.Errorf("list the foreign keys of the database %s: %w", catalog.name, err)
	}
	return catalog, nil
}
