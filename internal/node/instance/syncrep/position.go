package syncrep

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
)

// SampleLSN answers with the insert position and commits a record after it. The position may
// lie just past a page header, which no standby could otherwise flush.
func (sr *Manager) SampleLSN(id uint64) worker.Task {
	return worker.Task{ID: id, Rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
		defer cancel()
		var at int64
		err := sr.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
			if err := c.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&at); err != nil {
				return err
			}
			_, err := c.Exec(ctx, "SELECT pg_logical_emit_message(true, 'holdfast', 'behind')")
			return err
		})
		if err != nil {
			return cluster.Done{Why: err.Error()}
		}
		sr.PollFast()
		return cluster.Done{OK: true, LSN: cluster.LSN(at)}
	}}
}

// WriteEpochRow commits the epoch row locally and answers with a position at or after that
// commit. The row is a WAL message, because users could lock, drop or publish a table.
func (sr *Manager) WriteEpochRow(x cluster.WriteRow) worker.Task {
	return worker.Task{ID: x.ID, Rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
		defer cancel()
		var at int64
		err := sr.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
			if _, err := c.Exec(ctx, EpochRowSQL, fmt.Sprintf("epoch %d on %s", x.Epoch, sr.Self)); err != nil {
				return err
			}
			return c.QueryRow(ctx, FlushedSQL).Scan(&at)
		})
		if err != nil {
			return cluster.Done{Why: fmt.Sprintf("write the epoch row: %v", err)}
		}
		sr.observed.RecordWrite()
		sr.PollFast()
		return cluster.Done{OK: true, LSN: cluster.LSN(at)}
	}}
}

const (
	EpochRowSQL = "SELECT pg_logical_emit_message(true, 'holdfast', $1::text)"
	FlushedSQL  = "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint"
)
