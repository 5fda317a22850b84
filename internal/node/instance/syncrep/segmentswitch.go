package syncrep

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// switchSegmentAbove is the fill, in bytes, from which resending a segment takes longer than a switch.
	switchSegmentAbove = 2 << 20
	// switchSegmentWait bounds the wait for the standbys to receive the switch.
	switchSegmentWait = time.Second
)

// SwitchSegment starts a new WAL segment before a planned stop. Afterwards, standbys stream from
// the beginning of the last segment, and no commit is acknowledged until one has caught up.
func (sr *Manager) SwitchSegment(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, switchSegmentWait)
	defer cancel()
	return sr.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		var end *int64 // of the segment; the padding up to there has to arrive too
		err := c.QueryRow(ctx, `SELECT CASE WHEN (pg_current_wal_insert_lsn() - '0/0') % size > $1 THEN (ceil((pg_switch_wal() - '0/0') / size) * size)::bigint END
			FROM (SELECT setting::bigint AS size FROM pg_settings WHERE name = 'wal_segment_size') AS segment`, switchSegmentAbove).Scan(&end)
		for behind := end != nil; err == nil && behind && wait.Sleep(ctx, 10*time.Millisecond); {
			err = c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_replication WHERE sync_state <> 'async' AND flush_lsn - '0/0' < $1)", end).Scan(&behind)
		}
		return err
	})
}
