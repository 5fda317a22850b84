//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
)

const (
	// snapshotTimeout bounds how long replication pauses for the source's open transactions.
	snapshotTimeout = 2 * time.Minute
	// compareRounds allows for TRUNCATE, which makes a table look empty to an older snapshot.
	compareRounds = 3
)

func verifyStreamed(ctx context.Context, s *session, pairs []pair, rel *relay.Relay) (int, error) {
	s.setStep("waiting for replication")
	if e, ok := errors.AsType[*applyError](rel.Status().Failure); ok {
		return 0, refuse("replication has stopped: %s", e.text)
	}
	if err := within(ctx, catchUpTimeout, "catching up", func(ctx context.Context) error { return catchUp(ctx, pairs[0].source, rel) }); err != nil {
		return 0, err
	}
	tables, _, err := splitTables(ctx, pairs[0], s.store.state().name())
	if err != nil {
		return 0, err
	}
	suspects := tables
	for round := 0; round < compareRounds && len(suspects) > 0; round++ {
		s.setStep(fmt.Sprintf("comparing %d tables", len(suspects)))
		if suspects, err = compareAtOneLSN(ctx, s, pairs, rel, suspects); err != nil {
			return 0, err
		}
	}
	names := tableNames(suspects)
	slices.Sort(names)
	if !slices.Equal(names, s.store.state().Mismatch) {
		err = s.store.update(ctx, func(st *state) { st.Mismatch = names })
	}
	if len(names) > 0 {
		err = mismatch(names)
	}
	return len(tables), err
}

// compareAtOneLSN returns the tables that differ between two snapshots of the same transactions.
func compareAtOneLSN(ctx context.Context, s *session, pairs []pair, rel *relay.Relay, tables []table) (differing []table, err error) {
	var holder pair // keeps the snapshots alive
	defer func() { holder.close() }()
	if holder.source, err = s.source.connect(ctx); err != nil {
		return nil, err
	}
	if holder.target, err = s.host.connect(ctx, s.store.state().Database, nil); err != nil {
		return nil, err
	}
	var sourceSnapshot, targetSnapshot string
	if err := within(ctx, snapshotTimeout, "waiting for the source's open transactions", func(ctx context.Context) (err error) {
		sourceSnapshot, targetSnapshot, err = alignSnapshots(ctx, s, holder, rel)
		return err
	}); err != nil {
		return nil, err
	}
	var mu sync.Mutex
	err = eachTable(ctx, pairs, tables, func(ctx context.Context, p pair, t table) error {
		if err := useSnapshot(ctx, p.source, sourceSnapshot); err != nil {
			return err
		}
		if err := useSnapshot(ctx, p.target, targetSnapshot); err != nil {
			return err
		}
		want, got, err := checksums(ctx, t, p)
		if want != got {
			mu.Lock()
			differing = append(differing, t)
			mu.Unlock()
		}
		if err != nil {
			return err
		}
		err = execAll(ctx, p.source, "ROLLBACK")
		return errors.Join(err, execAll(ctx, p.target, "ROLLBACK")) // releases the table
	})
	return differing, err
}

// alignSnapshots pauses replication at the LSN of a new slot's snapshot, and takes the target's
// snapshot there. The source's writers notice nothing.
func alignSnapshots(ctx context.Context, s *session, holder pair, rel *relay.Relay) (source, target string, err error) {
	rel.Limit(0)
	defer rel.Release()
	snap, err := s.source.createSlot(ctx, ident(s.store.state().name()+"_"+newID())+" TEMPORARY")
	if err != nil {
		return "", "", err
	}
	defer closeConn(snap.conn)
	rel.Limit(snap.lsn)
	if err := useSnapshot(ctx, holder.source, snap.name); err != nil {
		return "", "", err
	}
	if source, err = value[string](ctx, holder.source, "SELECT pg_export_snapshot()"); err != nil {
		return "", "", err
	}
	if err := rel.Await(ctx, snap.lsn); err != nil {
		return "", "", err
	}
	if err := execAll(ctx, holder.target, beginSnapshotSQL); err != nil {
		return "", "", err
	}
	target, err = value[string](ctx, holder.target, "SELECT pg_export_snapshot()")
	return source, target, err
}

// checksum is the number of rows and the sum of their 64-bit hashes, so their order does not matter.
func checksum(ctx context.Context, t table, c *pgx.Conn, columns []string) (string, error) {
	return checksumOf(ctx, t, c, columns, "ONLY "+t.Name+" "+t.Filter)
}

func checksumOf(ctx context.Context, t table, c *pgx.Conn, columns []string, rows string) (string, error) {
	result, err := c.PgConn().Exec(ctx, t.preludeSQL()+`SELECT count(*) || '/' || coalesce(sum(hashtextextended(ROW(`+strings.Join(columns, ", ")+
		`)::text COLLATE "C", 0)), 0) FROM `+rows).ReadAll()
	if err != nil {
		return "", fmt.Errorf("read table %s: %w", pretty(t.Name), err)
	}
	return string(result[len(result)-1].Rows[0][0]), nil
}

// checksums reads both sides at the same time.
func checksums(ctx context.Context, t table, p pair) (sourceSum, targetSum string, err error) {
	var both errgroup.Group
	both.Go(func() (err error) {
		sourceSum, err = checksum(ctx, t, p.source, t.pauseCronJobs(t.Columns))
		return err
	})
	both.Go(func() (err error) {
		targetSum, err = checksum(ctx, t, p.target, t.Columns)
		return err
	})
	err = both.Wait()
	return sourceSum, targetSum, err
}

// tryComparison runs the cutover's query of each table on both sides, for one row.
func tryComparison(ctx context.Context, p pair) error {
	tables, err := listTables(ctx, p.source, "")
	if err != nil {
		return err
	}
	for _, t := range tables {
		for _, c := range []*pgx.Conn{p.source, p.target} {
			_, err := checksumOf(ctx, t, c, t.Columns, "(SELECT * FROM ONLY "+t.Name+" "+t.Filter+" LIMIT 1) sample")
			if err != nil && sqlState(err) != undefinedTable { // it was created or dropped during the rehearsal
				return err
			}
		}
	}
	return nil
}
