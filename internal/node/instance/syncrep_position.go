package instance

import (
	"context"
	"errors"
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
// commit.
func (sr *syncReplication) writeEpochRow(x cluster.WriteRow) task {
	return task{id: x.ID, rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		var at int64
		err := sr.sessions.withSpare(ctx, func(c *pgx.Conn) error {
			if _, err := c.Exec(ctx, epochRowSQL, int64(x.Epoch), string(sr.cfg.Self)); err != nil {
				if _, err2 := c.Exec(ctx, epochsSQL); err2 != nil {
					return errors.Join(err, err2)
				}
				if _, err := c.Exec(ctx, epochRowSQL, int64(x.Epoch), string(sr.cfg.Self)); err != nil {
					return err
				}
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
	epochRowSQL = `INSERT INTO holdfast.epochs (epoch, node) VALUES ($1, $2)
	ON CONFLICT (epoch) DO UPDATE SET node = excluded.node, at = clock_timestamp()`
	flushedSQL = "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint"
)

// epochsSQL creates the epochs table. Single-user mode needs one statement per line.
const epochsSQL = `CREATE SCHEMA IF NOT EXISTS holdfast AUTHORIZATION holdfast;
CREATE TABLE IF NOT EXISTS holdfast.epochs (epoch bigint PRIMARY KEY, node text NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp());
`
