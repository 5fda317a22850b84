package pg

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// CreateLedger replaces the ledger table.
func (i *Instance) CreateLedger(ctx context.Context, table string) error {
	name := pgx.Identifier{"public", table}.Sanitize()
	if err := i.Exec(ctx, "DROP TABLE IF EXISTS "+name, fmt.Sprintf(pgdriver.CreateTable, name), "CHECKPOINT"); err != nil {
		return fmt.Errorf("create the ledger table: %w", err)
	}
	return nil
}

// Classify marks a server's error as setup.ErrTransient or setup.ErrDataUnreadable.
// Other errors are returned unchanged.
func Classify(err error) error {
	pe, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return err
	}
	for _, class := range []string{"57P", "53", "08"} { // starting or stopping, out of resources, connection lost
		if strings.HasPrefix(pe.Code, class) {
			return fmt.Errorf("%w: %w", setup.ErrTransient, err)
		}
	}
	return fmt.Errorf("%w: %w", setup.ErrDataUnreadable, err)
}

// Survivors implements setup.Ledger for one server.
func (i *Instance) Survivors(ctx context.Context, table string, sink func(setup.Scan, uint64)) error {
	c, err := i.Connect(ctx)
	if err != nil {
		return Classify(err)
	}
	defer func() { _ = c.Close(context.WithoutCancel(ctx)) }()
	return Classify(ReadLedger(ctx, c, table, sink))
}

// ReadLedger passes every id in table to sink twice, by sequential scan and by index, in one snapshot.
func ReadLedger(ctx context.Context, c *pgx.Conn, table string, sink func(setup.Scan, uint64)) error {
	if _, err := c.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
		return err
	}
	name := pgx.Identifier{"public", table}.Sanitize()
	for _, r := range []struct {
		scan     setup.Scan
		set, sql string
	}{
		{setup.BySequence, "SET LOCAL enable_indexscan = off; SET LOCAL enable_indexonlyscan = off; SET LOCAL enable_bitmapscan = off", "SELECT id FROM " + name},
		{setup.ByIndex, "RESET ALL; SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off", "SELECT id FROM " + name + " ORDER BY id"},
	} {
		if _, err := c.Exec(ctx, r.set); err != nil {
			return err
		}
		rows, err := c.Query(ctx, r.sql)
		if err != nil {
			return fmt.Errorf("read survivors by %s: %w", r.scan, err)
		}
		var id int64
		_, err = pgx.ForEachRow(rows, []any{&id}, func() error {
			sink(r.scan, uint64(id))
			return nil
		})
		if err != nil {
			return fmt.Errorf("read survivors by %s: %w", r.scan, err)
		}
	}
	_, err := c.Exec(ctx, "COMMIT")
	return err
}

// SurvivorsOn reads m, which may be prim or one of its standbys, and tries again
// what a standby broke off because it replayed.
func SurvivorsOn(ctx context.Context, prim, m *Instance, table string, sink func(setup.Scan, uint64)) error {
	if m != prim {
		if err := replayed(ctx, prim, m); err != nil {
			return Classify(err)
		}
	}
	const tries, conflict = 5, "40001"
	for n := 1; ; n++ {
		by := map[setup.Scan][]uint64{}
		err := m.Survivors(ctx, table, func(s setup.Scan, id uint64) { by[s] = append(by[s], id) })
		if pe, ok := errors.AsType[*pgconn.PgError](err); ok && pe.Code == conflict && n < tries {
			continue
		}
		for s, ids := range by {
			for _, id := range ids {
				sink(s, id)
			}
		}
		return err
	}
}

// replayed waits until a standby has replayed what the primary has flushed.
func replayed(ctx context.Context, prim, m *Instance) error {
	ctx, cancel := setup.Within(ctx, setup.Scale(StartDeadline, m.TimeoutFactor))
	defer cancel()
	end, err := prim.QueryText(ctx, "SELECT pg_current_wal_flush_lsn()::text")
	if err != nil {
		return err
	}
	return setup.Until(ctx, m.Name+" has replayed up to "+end, func() (bool, error) {
		v, err := m.QueryText(ctx, "SELECT (pg_last_wal_replay_lsn() >= '"+end+"'::pg_lsn)::text")
		return v == "true", err
	})
}
