// Package copyrows copies data without replication: the tables of the first copy, and at the cutover what replication leaves out.
package copyrows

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
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// HoldSnapshot keeps a snapshot alive in holder's transaction. Like pg_dump it locks the tables,
// because TRUNCATE and ALTER TABLE would make them look empty.
func HoldSnapshot(ctx context.Context, holder *pgx.Conn, snap connect.Snapshot) (name string, tables []catalog.Table, err error) {
	if snap.Conn == nil {
		err = pgsql.Exec(ctx, holder, pgsql.BeginSnapshotSQL)
	} else {
		err = pgsql.UseSnapshot(ctx, holder, snap.Name)
		pgsql.Close(snap.Conn)
	}
	if err != nil {
		return "", nil, err
	}
	if tables, err = catalog.ListTables(ctx, holder, ""); err != nil {
		return "", nil, err
	}
	for batch := range slices.Chunk(catalog.TableNames(tables), 500) {
		if err := pgsql.Exec(ctx, holder, "LOCK ONLY "+strings.Join(batch, ", ONLY ")+" IN ACCESS SHARE MODE"); err != nil {
			return "", nil, fmt.Errorf("lock all tables: %w", err)
		}
	}
	name, err = pgsql.Value[string](ctx, holder, "SELECT pg_export_snapshot()")
	return name, tables, err
}

// sampleBytes is about what a rehearsal copies of a large database.
const sampleBytes = 32 << 20

// sameSampleSQL makes LIMIT return the same rows each time within a snapshot.
const sameSampleSQL = `SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL enable_indexonlyscan = off;
SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off`

// Tables streams each table from the source into the target.
// With sample it takes only the first rows, and returns the tables whose checks need rows that the sample lacks.
func Tables(ctx context.Context, src *connect.Source, target connect.Server, spec state.Spec, snapshot string,
	tables []catalog.Table, sample bool) (untried []string, _ error) {
	pairs, closeAll, err := connect.OpenPairs(ctx, src, target, spec.Database, spec.Jobs)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	for _, p := range pairs {
		if err := pgsql.UseSnapshot(ctx, p.Source, snapshot); err != nil {
			return nil, err
		}
		if err := pgsql.Exec(ctx, p.Target, "SET synchronous_commit = off"); err != nil {
			return nil, err
		}
		if sample {
			if err := pgsql.Exec(ctx, p.Source, sameSampleSQL); err != nil {
				return nil, err
			}
		}
	}
	var mu sync.Mutex
	for wave := range 3 {
		some := slices.DeleteFunc(slices.Clone(tables), func(x catalog.Table) bool { return copyWave(x) != wave })
		if err := connect.EachTable(ctx, pairs, some, func(ctx context.Context, p connect.Pair, x catalog.Table) error {
			limit := 0
			if sample && !x.Extension {
				limit = sampleRows(x, sampleBytes/int64(len(tables)))
			}
			if err := fillTable(ctx, x, p, limit); failedOnlyAsSample(ctx, x, p.Source, limit, err) {
				mu.Lock()
				defer mu.Unlock()
				untried = append(untried, x.Name)
				return nil
			} else if err != nil {
				return err
			}
			return compare.GeneratedColumns(ctx, x, p, limit)
		}); err != nil {
			return nil, err
		}
	}
	return untried, nil
}

// fillTable copies a table that was just created. It takes all rows if limit is 0.
func fillTable(ctx context.Context, t catalog.Table, p connect.Pair, limit int) error {
	if t.Extension { // its script may have added rows and triggers
		return pgsql.WithoutTriggers(ctx, p.Target, t.Name, func() error { return replaceRows(ctx, t, p, "DELETE FROM ONLY "+t.Name+" "+t.Filter, "", limit) })
	}
	// Frozen rows spare the new database a vacuum that rewrites every page.
	return pgx.BeginFunc(ctx, p.Target, func(pgx.Tx) error { return replaceRows(ctx, t, p, "TRUNCATE ONLY "+t.Name, ", FREEZE", limit) })
}

// sampleRows estimates how many rows fit in the given space.
func sampleRows(t catalog.Table, bytes int64) int {
	const pageSize, unknown, most = 8192, 100, 1000
	if t.Pages <= 0 || t.Rows <= 0 {
		return unknown
	}
	return int(min(max(t.Rows*float64(bytes)/float64(t.Pages*pageSize), 1), most))
}

// SyncUnreplicated copies the tables, large objects and sequences that replication leaves out. It returns
// the number of those tables.
func SyncUnreplicated(ctx context.Context, s *session.Session, pairs []connect.Pair, when string) (int, error) {
	_, tables, err := follow.SplitTables(ctx, pairs[0], s.Store.State().Name())
	if err != nil {
		return 0, err
	}
	s.SetStep("copying other tables, large objects and sequences " + when)
	if err := connect.EachTable(ctx, pairs, tables, syncTable); err != nil {
		return 0, err
	}
	if err := SyncLargeObjects(ctx, pairs[0]); err != nil {
		return 0, err
	}
	return len(tables), SyncSequences(ctx, pairs[0])
}

// syncTable replaces the target's rows with the source's if they differ, and checks the result.
func syncTable(ctx context.Context, p connect.Pair, t catalog.Table) error {
	return pgx.BeginTxFunc(ctx, p.Source, pgsql.RepeatableRead, func(pgx.Tx) error {
		want, got, err := compare.Checksums(ctx, t, p)
		if err != nil || want == got {
			return err
		}
		return pgsql.WithoutTriggers(ctx, p.Target, t.Name, func() error {
			if err := replaceRows(ctx, t, p, "DELETE FROM ONLY "+t.Name+" "+t.Filter, "", 0); err != nil {
				return err
			}
			if err := pgsql.Exec(ctx, p.Target, connect.SessionSettings.SQL()); err != nil {
				return err
			}
			got, err = compare.Checksum(ctx, t, p.Target, t.Columns)
			if err == nil && got != want {
				err = report.Mismatch([]string{t.Name})
			}
			return err
		})
	})
}

// replaceRows empties the target's table with a statement, and streams the source's rows into it. The
// target must be in a transaction, for the rest of which it has the database's own settings.
func replaceRows(ctx context.Context, t catalog.Table, p connect.Pair, empty, moreOptions string, limit int) error {
	if err := pgsql.Exec(ctx, p.Target, empty+"; "+settings.DatabaseDefaultsSQL); err != nil {
		return fmt.Errorf("empty table %s: %w", pgsql.Pretty(t.Name), err)
	}
	into, options := t.Name, " (ENCODING "+pgsql.Literal(p.Target.PgConn().ParameterStatus("server_encoding"))
	if len(t.Stored) > 0 {
		into += " (" + strings.Join(t.Stored, ", ") + ")"
	}
	from, query := into, "SELECT "+strings.Join(t.PauseCronJobs(t.Stored), ", ")+" FROM ONLY "+t.Name+" "+t.Filter
	if limit > 0 {
		from = fmt.Sprintf("(%s LIMIT %d)", query, limit)
	} else if t.Extension {
		from = "(" + query + ")"
	}
	if from != into && t.Expressions {
		if err := pgsql.Exec(ctx, p.Source, t.PreludeSQL()); err != nil {
			return fmt.Errorf("read table %s: %w", pgsql.Pretty(t.Name), err)
		}
	}
	r, w := io.Pipe()
	var reader errgroup.Group
	reader.Go(func() error {
		buffer := bufio.NewWriterSize(w, 64<<10) // the source sends each row as a message
		_, err := p.Source.PgConn().CopyTo(ctx, buffer, "COPY "+from+" TO STDOUT"+options+")")
		if err == nil {
			err = buffer.Flush()
		}
		w.CloseWithError(err)
		return err
	})
	_, err := p.Target.PgConn().CopyFrom(ctx, r, "COPY "+into+" FROM STDIN"+options+moreOptions+")")
	if limit > 0 && pgsql.RefusedByServer(err) { // a COPY that is cut short closes the source's session
		_, _ = io.Copy(io.Discard, r) // the reader returns its error
	}
	r.CloseWithError(io.ErrClosedPipe)
	readErr := reader.Wait()
	if targetFailedFirst := err != nil && errors.Is(readErr, io.ErrClosedPipe); readErr != nil && !targetFailedFirst {
		err = readErr // the target's error only repeats it
	}
	if err != nil {
		return fmt.Errorf("copy table %s: %w", pgsql.Pretty(t.Name), err)
	}
	return nil
}

// Analyze covers partitioned tables, which vacuumdb and autovacuum skip. Each includes its partitions.
func Analyze(ctx context.Context, c *pgx.Conn, target connect.Server, spec state.Spec) (failed []string, err error) {
	tables, err := pgsql.Records[catalog.Table](ctx, c, `WITH remote AS (SELECT pg_partition_root(oid) FROM pg_class WHERE relkind = 'f' AND relispartition)
		SELECT `+catalog.RelationNameSQL+` AS name FROM `+catalog.UserRelationsSQL+
		` WHERE CASE WHEN pg_partition_root(c.oid) IN (SELECT * FROM remote) THEN relkind = 'r'
			ELSE relkind IN ('r', 'p', 'm') AND NOT relispartition END ORDER BY pg_relation_size(c.oid) DESC`)
	if err != nil {
		return nil, err
	}
	pairs := make([]connect.Pair, spec.Jobs)
	for i := range pairs {
		if pairs[i].Target, err = target.Connect(ctx, spec.Database, nil); err != nil {
			return nil, err
		}
		defer pairs[i].Close()
	}
	rejected := make(chan string, len(tables))
	err = connect.EachTable(ctx, pairs, tables, func(ctx context.Context, p connect.Pair, x catalog.Table) error {
		err := pgsql.Exec(ctx, p.Target, settings.DatabaseDefaultsSQL+"; SET LOCAL search_path TO DEFAULT; SET LOCAL synchronous_commit = off; ANALYZE "+x.Name)
		if err != nil && !p.Target.IsClosed() { // such as a foreign child that is out of reach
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

// copyWave returns the round of the first copy, from 0 to 2, in which t is filled. The tables of
// extensions come first. Those whose check constraints call the user's functions come last: such a
// function may look up rows in other tables, and fails while those are empty.
func copyWave(t catalog.Table) int {
	switch {
	case t.Extension:
		return 0
	case t.Lookups:
		return 2
	}
	return 1
}

// RejectsRows reports whether err can be caused by rows that a sample lacks. The SQLSTATE classes are
// cardinality violation, data exception, constraint violation, object not in prerequisite state and PL/pgSQL error.
func RejectsRows(err error) bool { return pgsql.HasClass(err, "21", "22", "23", "55", "P0") }

// failedOnlyAsSample reports whether copyErr arose only because a rehearsal copies a sample: the target
// rejected the first limit rows of t, but they satisfy the same constraint on the source.
// A limit of 0 means a full copy.
func failedOnlyAsSample(ctx context.Context, t catalog.Table, source *pgx.Conn, limit int, copyErr error) bool {
	if limit == 0 || !t.Lookups {
		return false
	}
	pgErr, ok := errors.AsType[*pgconn.PgError](copyErr)
	if !ok || !RejectsRows(copyErr) {
		return false
	}
	violationFilters, err := pgsql.Column[string](ctx, source, `SELECT format('%I WHERE NOT (%s)', relname, pg_get_expr(conbin, conrelid))
		FROM pg_constraint JOIN pg_class c ON c.oid = conrelid WHERE conrelid = $1::regclass AND conname = $2 AND contype = 'c'`, t.Name, pgErr.ConstraintName)
	if err != nil {
		return false
	}
	if len(violationFilters) == 0 { // a domain's check failed or a function raised an error, so there is nothing to test
		return true
	}
	findViolation := fmt.Sprintf("%sSELECT FROM (SELECT * FROM ONLY %s LIMIT %d) %s LIMIT 1", t.PreludeSQL(), t.Name, limit, violationFilters[0])
	results, err := source.PgConn().Exec(ctx, findViolation).ReadAll()
	if err != nil {
		return false
	}
	return len(results[len(results)-1].Rows) == 0
}
