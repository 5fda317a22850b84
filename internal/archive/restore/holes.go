package restore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// A zeroed or missing page of a table passes every check of PostgreSQL's, because extending a table
// leaves such pages too. It has lost rows only if an index or the visibility map still knows of it.

const (
	pageBytes     = 8192
	segmentBlocks = 131072
	maxHoles      = 10_000 // per table
)

// table is a permanent table in the restored server.
type table struct {
	OID   uint32
	Name  string
	Path  string
	Pages int64 // as of its last VACUUM or ANALYZE
}

const tablesSQL = `SELECT oid, oid::regclass::text, pg_relation_filepath(oid), relpages::int8 FROM pg_class
	WHERE relkind IN ('r', 'm', 't') AND relpersistence = 'p' AND relam = 2`

// knownHoleSQL returns a block in $2, or beyond the table's end, that has rows by the visibility map or
// by the table's smallest B-tree. It reads the block again, because the file lacks what is only in
// the server's buffers. A page of the map covers 32,672 blocks, with two bits each. Only a leaf's own
// entries have a value for dead.
const knownHoleSQL = `WITH size AS MATERIALIZED (SELECT pg_relation_size($1::oid) / 8192 AS blocks),
	known AS (SELECT block FROM unnest($2::int8[]) block
		WHERE CASE WHEN block / 32672 < pg_relation_size($1::oid, 'vm') / 8192
			THEN get_bit(get_raw_page($1::oid::regclass::text, 'vm', (block / 32672)::int), (192 + block % 32672 * 2)::int) = 1 END
		UNION SELECT block FROM size, (SELECT indexrelid FROM pg_index JOIN pg_class c ON c.oid = indexrelid
				WHERE indrelid = $1::oid AND relam = 403 AND indisvalid ORDER BY indpred IS NOT NULL, relpages LIMIT 1) i,
			generate_series(1, (pg_relation_size(indexrelid) / 8192)::int - 1) n, bt_page_items(get_raw_page(indexrelid::regclass::text, n)) item,
			unnest(coalesce(item.tids, ARRAY[item.htid])) tid, int8((tid::text::point)[0]) block
		WHERE item.dead IS NOT NULL AND (block >= blocks OR block = ANY ($2)) OFFSET 0)
	SELECT block FROM known, size
	WHERE CASE WHEN block < blocks THEN substring(get_raw_page($1::oid::regclass::text, block::int) FROM 15 FOR 2) = '\x0000' ELSE true END LIMIT 1`

// checkHoles looks for lost pages in every database of the running server.
func (v *verifier) checkHoles(ctx context.Context, dir string, login *pgx.ConnConfig) error {
	const name = "zeroed and missing pages"
	v.Progress.Report("looking for "+name, 0, 0)
	databases, err := listDatabases(ctx, login)
	if err != nil {
		return cannotCheck("list the databases", err)
	}
	for _, database := range databases {
		if err := v.checkDatabaseHoles(ctx, dir, login, database); errors.Is(err, errCheckFailed) {
			return err
		} else if err != nil {
			return cannotCheck("look for "+name+" in database "+database, err)
		}
	}
	v.pass(name)
	return nil
}

// cannotCheck fails the verification if PostgreSQL reports corruption. Any other error leaves it without a verdict.
func cannotCheck(what string, err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && (e.Code == "XX001" || e.Code == "XX002") {
		return fmt.Errorf("%w: %s: %w", errCheckFailed, what, err)
	}
	return fmt.Errorf("cannot %s: %w", what, err)
}

func listDatabases(ctx context.Context, login *pgx.ConnConfig) ([]string, error) {
	conn, err := pgsession.OpenIn(ctx, login, "template1")
	if err != nil { // it may have been dropped
		conn, err = pgsession.OpenIn(ctx, login, "postgres")
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	rows, _ := conn.Query(ctx, "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1")
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// checkDatabaseHoles also disables the event triggers, which could refuse the extensions that the checks install.
func (v *verifier) checkDatabaseHoles(ctx context.Context, dir string, login *pgx.ConnConfig, database string) error {
	conn, err := pgsession.OpenIn(ctx, login, database)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, "UPDATE pg_event_trigger SET evtenabled = 'D'"); err != nil {
		return err
	}
	rows, _ := conn.Query(ctx, tablesSQL)
	tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[table])
	if err != nil {
		return err
	}
	inspectable, read := false, int64(0)
	for _, t := range tables {
		holes, blocks, err := zeroedBlocks(filepath.Join(dir, t.Path))
		if err != nil {
			return err
		}
		read += blocks * pageBytes
		v.Progress.Report("looking for zeroed and missing pages in "+database, read, 0)
		if blocks < t.Pages {
			holes = append(holes, blocks)
		}
		if len(holes) == 0 {
			continue
		}
		if !inspectable { // the version that the database has may be too old
			if _, err := conn.Exec(ctx, "DROP EXTENSION IF EXISTS pageinspect CASCADE; CREATE EXTENSION pageinspect SCHEMA pg_catalog"); err != nil {
				return err
			}
			inspectable = true
		}
		var block int64
		if err := conn.QueryRow(ctx, knownHoleSQL, t.OID, holes).Scan(&block); err == nil {
			return fmt.Errorf("%w: table %s in database %s has lost rows: block %d is zeroed or missing", errCheckFailed, t.Name, database, block)
		} else if !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
	}
	return nil
}

// zeroedBlocks returns a relation's blocks that were never initialized, and its length in blocks.
func zeroedBlocks(path string) (holes []int64, blocks int64, err error) {
	r, page := bufio.NewReaderSize(nil, 8*pageBytes), make([]byte, pageBytes)
	for segment := int64(0); blocks == segment*segmentBlocks; segment++ {
		name := path
		if segment > 0 {
			name = fmt.Sprintf("%s.%d", path, segment)
		}
		f, err := os.Open(name)
		if errors.Is(err, fs.ErrNotExist) {
			break
		} else if err != nil {
			return nil, 0, err
		}
		for r.Reset(f); ; blocks++ {
			if _, err = io.ReadFull(r, page); err != nil {
				break
			}
			if page[14]|page[15] == 0 && len(holes) < maxHoles { // pd_upper
				holes = append(holes, blocks)
			}
		}
		_ = f.Close()
		if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, 0, err
		}
	}
	return holes, blocks, nil
}
