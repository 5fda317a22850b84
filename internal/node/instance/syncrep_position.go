package instance

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// sampleLSN answers with the insert position and commits a record after it. The position may
// lie just past a page header, which no standby could otherwise flush.
func (sr *syncReplication) sampleLSN(id uint64) task {
	return task{id: id, rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		var at int64
		err := sr.sessions.withSpare(ctx, func(c *pgx.Conn) error {
			if err := c.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&at); err != nil {
				return err
			}
			_, err := c.Exec(ctx, "SELECT pg_logical_emit_message(true, 'holdfast', 'behind')")
			return err
		})
		if err != nil {
			return cluster.Done{Why: err.Error()}
		}
		sr.pollFast()
		return cluster.Done{OK: true, LSN: cluster.LSN(at)}
	}}
}

// writeEpochRow commits the epoch row locally and answers with a position at or after that
// commit. The row is a WAL message, because users could lock, drop or publish a table.
func (sr *syncReplication) writeEpochRow(x cluster.WriteRow) task {
	return task{id: x.ID, rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		var at int64
		err := sr.sessions.withSpare(ctx, func(c *pgx.Conn) error {
			if _, err := c.Exec(ctx, epochRowSQL, fmt.Sprintf("epoch %d on %s", x.Epoch, sr.cfg.Self)); err != nil {
				return err
			}
			return c.QueryRow(ctx, flushedSQL).Scan(&at)
		})
		if err != nil {
			return cluster.Done{Why: fmt.Sprintf("write the epoch row: %v", err)}
		}
		sr.observed.recordWrite()
		sr.pollFast()
		return cluster.Done{OK: true, LSN: cluster.LSN(at)}
	}}
}

const (
	epochRowSQL = "SELECT pg_logical_emit_message(true, 'holdfast', $1::text)"
	flushedSQL  = "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint"
)
