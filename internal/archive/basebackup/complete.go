package basebackup

import (
	"context"
	"errors"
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
type catalogEntry struct{ name, description string }

// A datconnlimit of -2 marks a database that is being dropped.
const catalogSQL = `SELECT dattablespace, oid, datname, 'database ' || quote_ident(datname) FROM pg_database WHERE datconnlimit <> -2
UNION ALL SELECT oid, 0, spcname, 'tablespace ' || quote_ident(spcname) FROM pg_tablespace WHERE oid NOT IN (1663, 1664)`

// catalog returns what the server lists now. The key of a tablespace has no database.
func (s *session) catalog(ctx context.Context) (map[xlog.Relation]catalogEntry, error) {
	all := map[xlog.Relation]catalogEntry{}
	var key xlog.Relation
	var e catalogEntry
	rows, _ := s.conn.Query(ctx, catalogSQL) // rows has the error
	_, err := pgx.ForEachRow(rows, []any{&key.Tablespace, &key.Database, &e.name, &e.description}, func() error {
		all[key] = e
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the databases and tablespaces: %w", err)
	}
	return all, nil
}

var errMoved = errors.New("was moved to another tablespace during the backup")

// checkUnmoved fails if a database has changed its tablespace. The WAL only says to copy its files
// from the old place, and the server may have deleted those before the backup has read them.
func checkUnmoved(before, now map[xlog.Relation]catalogEntry) error {
	tablespaces := map[uint32]uint32{}
	for key := range before {
		tablespaces[key.Database] = key.Tablespace
	}
	for key, e := range now {
		if former, existed := tablespaces[key.Database]; existed && key.Database != 0 && former != key.Tablespace {
			return fmt.Errorf("%s %w: take another", e.description, errMoved)
		}
	}
	return nil
}

// checkComplete fails a listing that lacks database files.
func (s *session) checkComplete(ctx context.Context, l *datafiles.Listing) error {
	if i := slices.IndexFunc(l.Skipped, postgres.HoldsData); i >= 0 {
		return fmt.Errorf("a backup does not copy %s, which is a symbolic link or a special file: move the files back into the data directory, or use a tablespace", l.Skipped[i])
	}
	now, err := s.catalog(ctx)
	if err != nil {
		return err
	}
	if err := checkUnmoved(s.expected, now); err != nil {
		return err
	}
	var lacking []string
	for key, e := range now {
		if _, old := s.expected[key]; old && !l.Found[key] {
			lacking = append(lacking, e.description)
		}
	}
	if len(lacking) > 0 {
		return fmt.Errorf("the backup found no files of %s: check that its directory exists and is mounted", slices.Max(lacking)) // a tablespace before its databases
	}
	return nil
}
