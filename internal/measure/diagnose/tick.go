package diagnose

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ownMarker starts every query sent during sampling. It gives them query ids that
// no application shares, and identifies them in pg_stat_statements.
const ownMarker = "WITH holdfast_diagnose AS (SELECT) "

const counterColumns = `'xacts', sum(xact_commit + xact_rollback), 'reads', sum(blks_read), 'hits', sum(blks_hit), 'read_ms', sum(blk_read_time)`

// The probes that run once a second. Each can fail without affecting the others.
var (
	counterProbe   = probe{name: "transaction and read rates", sql: `SELECT jsonb_build_object(` + counterColumns + `)::text FROM pg_catalog.pg_stat_database`}
	lsnProbe       = probe{name: "WAL position", sql: `SELECT jsonb_build_object('lsn', pg_wal_lsn_diff(pg_current_wal_lsn(), '0/0'))::text`}
	promotionProbe = probe{name: "promotion", sql: `SELECT '{}' WHERE NOT pg_is_in_recovery()`}
	// A backend flushes its statistics only after touching a table.
	forceFlushProbe = probe{name: "own statistics", sql: `SELECT '{}' || pg_stat_force_next_flush()::text FROM pg_catalog.pg_database LIMIT 1`}
	touchProbe      = probe{name: "own transactions", sql: `SELECT '{}' FROM pg_catalog.pg_database LIMIT 1`}
)

// poll runs a repeated probe. A refusal gives no rows and no error.
func (c *collector) poll(ctx context.Context, p probe) ([]Row, error) {
	rows, _, err := c.ask(ctx, p)
	return rows, err
}

// ask is poll for callers that must tell a refusal from an answer without rows.
func (c *collector) ask(ctx context.Context, p probe) (rows []Row, answered bool, err error) {
	if c.denied[p.name] {
		return nil, false, nil
	}
	defer c.s.count(time.Now())
	err = c.s.each(ctx, ownMarker+p.sql, func(v [][]byte) error {
		r, err := decodeRow(v[0])
		rows = append(rows, r)
		return err
	})
	if err != nil {
		return nil, false, c.tolerate(p.name, err)
	}
	return rows, true, nil
}

// tolerate records a refused query and returns only errors that end the connection.
// A query that cannot succeed later is not repeated, to keep the server log quiet.
func (c *collector) tolerate(name string, err error) error {
	var pe *pgconn.PgError
	if !errors.As(err, &pe) || ignoreRefusal(err) != nil {
		return err
	}
	c.s.failed++
	// Statement timeout, lock timeout, recovery conflict.
	c.denied[name] = !slices.Contains([]string{"57014", "55P03", "40001"}, pe.Code)
	c.noteMissing(c.s.refusal(name, err))
	return nil
}

func (c *collector) noteMissing(notes ...string) {
	for _, n := range notes {
		if !slices.Contains(c.ev.Missing, n) {
			c.ev.Missing = append(c.ev.Missing, n)
		}
	}
}

// settle prepares the first and last tick where a statistics flush cannot be forced:
// it waits until the backend is due to report, so that all our transactions are counted.
func (c *collector) settle(ctx context.Context) error {
	due := 520 * time.Millisecond // PGSTAT_STAT_INTERVAL
	if c.s.id.major >= 15 {
		if rows, err := c.poll(ctx, forceFlushProbe); err != nil || len(rows) > 0 {
			return err
		}
		due = 1020 * time.Millisecond // PGSTAT_MIN_INTERVAL
	}
	if _, err := c.poll(ctx, touchProbe); err != nil { // prepares it
		return err
	}
	if !wait.Sleep(ctx, due) {
		return ctx.Err()
	}
	_, err := c.poll(ctx, touchProbe)
	return err
}

// tick runs the once-a-second probes.
func (c *collector) tick(ctx context.Context) error {
	c.nextTick = c.at() + tickEvery
	for _, read := range []func(context.Context) error{c.readCounters, c.readProgress, c.readActivity, c.readLocks} {
		if err := read(ctx); err != nil {
			return err
		}
	}
	if !c.s.id.recovery {
		return nil
	}
	promoted, err := c.poll(ctx, promotionProbe)
	if len(promoted) > 0 {
		return errPromoted
	}
	return err
}

func (c *collector) readCounters(ctx context.Context) error {
	if c.s.id.major >= 15 {
		if _, err := c.poll(ctx, forceFlushProbe); err != nil {
			return err
		}
	}
	begin, own := c.at(), c.s.xacts
	rows, err := c.poll(ctx, counterProbe)
	if len(rows) == 0 {
		return err
	}
	return c.addTick(ctx, rows[0], begin, own)
}

// addTick completes a row of counterProbe that was requested at begin, after own transactions of ours.
func (c *collector) addTick(ctx context.Context, r Row, begin time.Duration, own int) error {
	t := Tick{At: (begin + c.at()) / 2, OwnXacts: own,
		Xacts: mustNum(r, "xacts"), Reads: mustNum(r, "reads"), Hits: mustNum(r, "hits"), ReadMs: mustNum(r, "read_ms")}
	if c.m != nil {
		t.Device = deviceCounters(c.m.dataStat, t.At)
	}
	if !c.s.id.recovery {
		rows, err := c.poll(ctx, lsnProbe)
		if err != nil {
			return err
		}
		if len(rows) > 0 {
			t.LSN = new(mustNum(rows[0], "lsn"))
		}
	}
	c.ev.Ticks = append(c.ev.Ticks, t)
	return nil
}
