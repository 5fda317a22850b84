// Package compare finds differences between the source's database and its copy.
package compare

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

	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

const (
	// snapshotTimeout bounds how long replication pauses for the source's open transactions.
	snapshotTimeout = 2 * time.Minute
	// compareRounds allows for TRUNCATE, which makes a table look empty to an older snapshot.
	compareRounds = 3
)

// ReplicatedTables compares the subscribed tables at one LSN, and returns their number. It stores the names of those that differ.
func ReplicatedTables(ctx context.Context, s *session.Session, pairs []connect.Pair, rel *relay.Relay) (int, error) {
	s.SetStep("waiting for replication")
	if e, ok := errors.AsType[*follow.ApplyError](rel.Status().Failure); ok {
		return 0, report.Refuse("replication has stopped: %s", e.Text)
	}
	catchUp := func(ctx context.Context) error { return follow.CatchUp(ctx, pairs[0].Source, rel) }
	if err := session.Within(ctx, follow.CatchUpTimeout, "catching up", catchUp); err != nil {
		return 0, err
	}
	tables, _, err := follow.SplitTables(ctx, pairs[0], s.Store.State().Name())
	if err != nil {
		return 0, err
	}
	suspects := tables
	for round := 0; round < compareRounds && len(suspects) > 0; round++ {
		s.SetStep(fmt.Sprintf("comparing %d tables", len(suspects)))
		if suspects, err = compareAtOneLSN(ctx, s, pairs, rel, suspects); err != nil {
			return 0, err
		}
	}
	names := catalog.TableNames(suspects)
	slices.Sort(names)
	if !slices.Equal(names, s.Store.State().Mismatch) {
		err = s.Store.Update(ctx, func(st *state.State) { st.Mismatch = names })
	}
	if len(names) > 0 {
		err = report.Mismatch(names)
	}
	return len(tables), err
}

// compareAtOneLSN returns the tables that differ between two snapshots of the same transactions.
func compareAtOneLSN(ctx context.Context, s *session.Session, pairs []connect.Pair, rel *relay.Relay,
	tables []catalog.Table) (differing []catalog.Table, err error) {
	var holder connect.Pair // keeps the snapshots alive
	defer func() { holder.Close() }()
	if holder.Source, err = s.Source.Connect(ctx); err != nil {
		return nil, err
	}
	if holder.Target, err = s.Member.Connect(ctx, s.Store.State().Database, nil); err != nil {
		return nil, err
	}
	var sourceSnapshot, targetSnapshot string
	if err := session.Within(ctx, snapshotTimeout, "waiting for the source's open transactions", func(ctx context.Context) (err error) {
		sourceSnapshot, targetSnapshot, err = alignSnapshots(ctx, s, holder, rel)
		return err
	}); err != nil {
		return nil, err
	}
	var mu sync.Mutex
	err = connect.EachTable(ctx, pairs, tables, func(ctx context.Context, p connect.Pair, t catalog.Table) error {
		if err := pgsql.UseSnapshot(ctx, p.Source, sourceSnapshot); err != nil {
			return err
		}
		if err := pgsql.UseSnapshot(ctx, p.Target, targetSnapshot); err != nil {
			return err
		}
		want, got, err := Checksums(ctx, t, p)
		if want != got {
			mu.Lock()
			differing = append(differing, t)
			mu.Unlock()
		}
		if err != nil {
			return err
		}
		err = pgsql.Exec(ctx, p.Source, "ROLLBACK")
		return errors.Join(err, pgsql.Exec(ctx, p.Target, "ROLLBACK")) // releases the table
	})
	return differing, err
}

// alignSnapshots pauses replication at the LSN of a new slot's snapshot, and takes the target's
// snapshot there. The source's writers notice nothing.
func alignSnapshots(ctx context.Context, s *session.Session, holder connect.Pair, rel *relay.Relay) (source, target string, err error) {
	rel.Limit(0)
	defer rel.Release()
	snap, err := s.Source.CreateSlot(ctx, pgsql.Ident(s.Store.State().Name()+"_"+connect.NewID())+" TEMPORARY")
	if err != nil {
		return "", "", err
	}
	defer pgsql.Close(snap.Conn)
	rel.Limit(snap.LSN)
	if err := pgsql.UseSnapshot(ctx, holder.Source, snap.Name); err != nil {
		return "", "", err
	}
	if source, err = pgsql.Value[string](ctx, holder.Source, "SELECT pg_export_snapshot()"); err != nil {
		return "", "", err
	}
	if err := rel.Await(ctx, snap.LSN); err != nil {
		return "", "", err
	}
	if err := pgsql.Exec(ctx, holder.Target, pgsql.BeginSnapshotSQL); err != nil {
		return "", "", err
	}
	target, err = pgsql.Value[string](ctx, holder.Target, "SELECT pg_export_snapshot()")
	return source, target, err
}

// Checksum is the number of rows and the sum of their 64-bit hashes, so their order does not matter.
func Checksum(ctx context.Context, t catalog.Table, c *pgx.Conn, columns []string) (string, error) {
	return checksumOf(ctx, t, c, columns, "ONLY "+t.Name+" "+t.Filter)
}

func checksumOf(ctx context.Context, t catalog.Table, c *pgx.Conn, columns []string, rows string) (string, error) {
	result, err := c.PgConn().Exec(ctx, t.PreludeSQL()+`SELECT count(*) || '/' || coalesce(sum(hashtextextended(ROW(`+strings.Join(columns, ", ")+
		`)::text COLLATE "C", 0)), 0) FROM `+rows).ReadAll()
	if err != nil {
		return "", fmt.Errorf("read table %s: %w", pgsql.Pretty(t.Name), err)
	}
	return string(result[len(result)-1].Rows[0][0]), nil
}

// Checksums reads both sides at the same time.
func Checksums(ctx context.Context, t catalog.Table, p connect.Pair) (sourceSum, targetSum string, err error) {
	var both errgroup.Group
	both.Go(func() (err error) {
		sourceSum, err = Checksum(ctx, t, p.Source, t.PauseCronJobs(t.Columns))
		return err
	})
	both.Go(func() (err error) {
		targetSum, err = Checksum(ctx, t, p.Target, t.Columns)
		return err
	})
	err = both.Wait()
	return sourceSum, targetSum, err
}

// Rehearse runs the cutover's query of each table on both sides, for one row.
func Rehearse(ctx context.Context, p connect.Pair) error {
	tables, err := catalog.ListTables(ctx, p.Source, "")
	if err != nil {
		return err
	}
	for _, t := range tables {
		for _, c := range []*pgx.Conn{p.Source, p.Target} {
			_, err := checksumOf(ctx, t, c, t.Columns, "(SELECT * FROM ONLY "+t.Name+" "+t.Filter+" LIMIT 1) sample")
			if err != nil && pgsql.SQLState(err) != pgsql.UndefinedTable { // it was created or dropped during the rehearsal
				return err
			}
		}
	}
	return nil
}
