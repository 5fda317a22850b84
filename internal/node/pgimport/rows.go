//go:build linux

package pgimport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
)

// holdSnapshot keeps a snapshot alive in holder's transaction. Like pg_dump it locks the tables,
// because TRUNCATE and ALTER TABLE would make them look empty.
func holdSnapshot(ctx context.Context, holder *pgx.Conn, snap snapshot) (name string, tables []table, err error) {
	if snap.conn == nil {
		err = execAll(ctx, holder, beginSnapshotSQL)
	} else {
		err = useSnapshot(ctx, holder, snap.name)
		closeConn(snap.conn)
	}
	if err != nil {
		return "", nil, err
	}
	if tables, err = listTables(ctx, holder, ""); err != nil {
		return "", nil, err
	}
	for batch := range slices.Chunk(tableNames(tables), 500) {
		if err := execAll(ctx, holder, "LOCK ONLY "+strings.Join(batch, ", ONLY ")+" IN ACCESS SHARE MODE"); err != nil {
			return "", nil, fmt.Errorf("lock all tables: %w", err)
		}
	}
	name, err = value[string](ctx, holder, "SELECT pg_export_snapshot()")
	return name, tables, err
}

// sampleBytes is about what a rehearsal copies of a large database.
const sampleBytes = 32 << 20

// sameSampleSQL makes LIMIT return the same rows each time within a snapshot.
const sameSampleSQL = `SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL enable_indexonlyscan = off;
SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off`

// copyRows streams each table from the source into the target.
// With sample it takes only the first rows, and returns the tables whose checks need rows that the sample lacks.
func copyRows(ctx context.Context, src *source, target server, spec Spec, snapshot string, tables []table, sample bool) (untried []string, _ error) {
	pairs, closeAll, err := openPairs(ctx, src, target, spec.Database, spec.Jobs)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	for _, p := range pairs {
		if err := useSnapshot(ctx, p.source, snapshot); err != nil {
			return nil, err
		}
		if err := execAll(ctx, p.target, "SET synchronous_commit = off"); err != nil {
			return nil, err
		}
		if sample {
			if err := execAll(ctx, p.source, sameSampleSQL); err != nil {
				return nil, err
			}
		}
	}
	var mu sync.Mutex
	for wave := range 3 {
		some := slices.DeleteFunc(slices.Clone(tables), func(x table) bool { return copyWave(x) != wave })
		if err := eachTable(ctx, pairs, some, func(ctx context.Context, p pair, x table) error {
			limit := 0
			if sample && !x.Extension {
				limit = sampleRows(x, sampleBytes/int64(len(tables)))
			}
			if err := fillTable(ctx, x, p, limit); failedOnlyAsSample(ctx, x, p.source, limit, err) {
				mu.Lock()
				defer mu.Unlock()
				untried = append(untried, x.Name)
				return nil
			} else if err != nil {
				return err
			}
			return checkGenerated(ctx, x, p, limit)
		}); err != nil {
			return nil, err
		}
	}
	return untried, nil
}

// fillTable copies a table that was just created. It takes all rows if limit is 0.
func fillTable(ctx context.Context, t table, p pair, limit int) error {
	if t.Extension { // its script may have added rows and triggers
		return quietly(ctx, p.target, t.Name, func() error { return replaceRows(ctx, t, p, "DELETE FROM ONLY "+t.Name+" "+t.Filter, "", limit) })
	}
	// Frozen rows spare the new database a vacuum that rewrites every page.
	return pgx.BeginFunc(ctx, p.target, func(pgx.Tx) error { return replaceRows(ctx, t, p, "TRUNCATE ONLY "+t.Name, ", FREEZE", limit) })
}

// sampleRows estimates how many rows fit in the given space.
func sampleRows(t table, bytes int64) int {
	const pageSize, unknown, most = 8192, 100, 1000
	if t.Pages <= 0 || t.Rows <= 0 {
		return unknown
	}
	return int(min(max(t.Rows*float64(bytes)/float64(t.Pages*pageSize), 1), most))
}

// syncRest copies the tables, large objects and sequences that replication leaves out. It returns
// the number of those tables.
func syncRest(ctx context.Context, s *session, pairs []pair, when string) (int, error) {
	_, tables, err := splitTables(ctx, pairs[0], s.store.state().name())
	if err != nil {
		return 0, err
	}
	s.setStep("copying other tables, large objects and sequences " + when)
	if err := eachTable(ctx, pairs, tables, func(ctx context.Context, p pair, t table) error { return syncTable(ctx, t, p) }); err != nil {
		return 0, err
	}
	if err := syncLargeObjects(ctx, pairs[0]); err != nil {
		return 0, err
	}
	return len(tables), syncSequences(ctx, pairs[0])
}

// syncTable replaces the target's rows with the source's if they differ, and checks the result.
func syncTable(ctx context.Context, t table, p pair) error {
	return pgx.BeginTxFunc(ctx, p.source, repeatableRead, func(pgx.Tx) error {
		want, got, err := checksums(ctx, t, p)
		if err != nil || want == got {
			return err
		}
		return quietly(ctx, p.target, t.Name, func() error {
			if err := replaceRows(ctx, t, p, "DELETE FROM ONLY "+t.Name+" "+t.Filter, "", 0); err != nil {
				return err
			}
			if err := execAll(ctx, p.target, sessionSettings.SQL()); err != nil {
				return err
			}
			if got, err = checksum(ctx, t, p.target, t.Columns); err == nil && got != want {
				err = mismatch([]string{t.Name})
			}
			return err
		})
	})
}

// replaceRows empties the target's table with a statement, and streams the source's rows into it. The
// target must be in a transaction, for the rest of which it has the database's own settings.
func replaceRows(ctx context.Context, t table, p pair, empty, moreOptions string, limit int) error {
	if err := execAll(ctx, p.target, empty+"; "+ownSettingsSQL); err != nil {
		return fmt.Errorf("empty table %s: %w", pretty(t.Name), err)
	}
	into, options := t.Name, " (ENCODING "+literal(p.target.PgConn().ParameterStatus("server_encoding"))
	if len(t.Stored) > 0 {
		into += " (" + strings.Join(t.Stored, ", ") + ")"
	}
	from, query := into, "SELECT "+strings.Join(t.pauseCronJobs(t.Stored), ", ")+" FROM ONLY "+t.Name+" "+t.Filter
	if limit > 0 {
		from = fmt.Sprintf("(%s LIMIT %d)", query, limit)
	} else if t.Extension {
		from = "(" + query + ")"
	}
	if from != into && t.Expressions {
		if err := execAll(ctx, p.source, t.preludeSQL()); err != nil {
			return fmt.Errorf("read table %s: %w", pretty(t.Name), err)
		}
	}
	r, w := io.Pipe()
	var reader errgroup.Group
	reader.Go(func() error {
		buffer := bufio.NewWriterSize(w, 64<<10) // the source sends each row as a message
		_, err := p.source.PgConn().CopyTo(ctx, buffer, "COPY "+from+" TO STDOUT"+options+")")
		if err == nil {
			err = buffer.Flush()
		}
		w.CloseWithError(err)
		return err
	})
	_, err := p.target.PgConn().CopyFrom(ctx, r, "COPY "+into+" FROM STDIN"+options+moreOptions+")")
	if limit > 0 && refusedByServer(err) { // a COPY that is cut short closes the source's session
		_, _ = io.Copy(io.Discard, r) // the reader returns its error
	}
	r.CloseWithError(io.ErrClosedPipe)
	if readErr := reader.Wait(); readErr != nil && (err == nil || !errors.Is(readErr, io.ErrClosedPipe)) {
		err = readErr // the target's error only repeats it
	}
	if err != nil {
		return fmt.Errorf("copy table %s: %w", pretty(t.Name), err)
	}
	return nil
}

// analyze covers partitioned tables, which vacuumdb and autovacuum skip. Each includes its partitions.
func analyze(ctx context.Context, c *pgx.Conn, target server, spec Spec) (failed []string, err error) {
	tables, err := records[table](ctx, c, `WITH remote AS (SELECT pg_partition_root(oid) FROM pg_class WHERE relkind = 'f' AND relispartition)
		SELECT `+relationNameSQL+` AS name FROM `+userRelationsSQL+` WHERE CASE WHEN pg_partition_root(c.oid) IN (SELECT * FROM remote) THEN relkind = 'r'
			ELSE relkind IN ('r', 'p', 'm') AND NOT relispartition END ORDER BY pg_relation_size(c.oid) DESC`)
	if err != nil {
		return nil, err
	}
	pairs := make([]pair, spec.Jobs)
	for i := range pairs {
		if pairs[i].target, err = target.connect(ctx, spec.Database, nil); err != nil {
			return nil, err
		}
		defer pairs[i].close()
	}
	rejected := make(chan string, len(tables))
	err = eachTable(ctx, pairs, tables, func(ctx context.Context, p pair, x table) error {
		err := execAll(ctx, p.target, ownSettingsSQL+"; SET LOCAL search_path TO DEFAULT; SET LOCAL synchronous_commit = off; ANALYZE "+x.Name)
		if err != nil && !p.target.IsClosed() { // such as a foreign child that is out of reach
			rejected <- x.Name
			return nil
		}
		return err
	})
	close(rejected)
	for name := range rejected {
		failed = append(failed, name)
	}
	return failed, err
}
