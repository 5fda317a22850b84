package basebackup

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A listing skips a symbolic link, and a tablespace whose directory is gone. This file finds out
// what a backup lacks.

// catalogEntry is a database or a tablespace.
type catalogEntry struct {
	name, description string
	version           uint32 // the row's xmin
}

// A datconnlimit of -2 marks a database that is being dropped.
const catalogSQL = `SELECT dattablespace, oid, datname, 'database ' || quote_ident(datname), xmin FROM pg_database WHERE datconnlimit <> -2
UNION ALL SELECT oid, 0, spcname, 'tablespace ' || quote_ident(spcname), xmin FROM pg_tablespace WHERE oid NOT IN (1663, 1664)`

// catalog returns what the server lists now. The key of a tablespace has no database.
func (s *session) catalog(ctx context.Context) (map[xlog.Relation]catalogEntry, error) {
	all := map[xlog.Relation]catalogEntry{}
	var key xlog.Relation
	var e catalogEntry
	rows, _ := s.conn.Query(ctx, catalogSQL) // rows has the error
	_, err := pgx.ForEachRow(rows, []any{&key.Tablespace, &key.Database, &e.name, &e.description, &e.version}, func() error {
		all[key] = e
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the databases and tablespaces: %w", err)
	}
	return all, nil
}

// checkComplete fails a listing that lacks database files.
func (s *session) checkComplete(l *datafiles.Listing) error {
	if i := slices.IndexFunc(l.Skipped, postgres.HoldsData); i >= 0 {
		return fmt.Errorf("a backup does not copy %s, which is a symbolic link or a special file: move the files back into the data directory, or use a tablespace", l.Skipped[i])
	}
	var lacking []string
	for key, e := range s.remaining {
		if _, old := s.expected[key]; old && !l.Found[key] {
			lacking = append(lacking, e.description)
		}
	}
	if len(lacking) > 0 {
		return fmt.Errorf("the backup found no files of %s: check that its directory exists and is mounted", slices.Max(lacking)) // a tablespace before its databases
	}
	return nil
}
