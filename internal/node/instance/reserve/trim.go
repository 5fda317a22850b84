package reserve

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

const (
	trimInterval = 200 * time.Millisecond
	// refusingInterval is between checkpoints while writes are refused. A standby removes WAL only
	// after it has replayed one, and needs two to get past its slots.
	refusingInterval = 3 * time.Second
	// checkpointSpace is for the small files of a checkpoint. Postgres crashes if it cannot write them.
	checkpointSpace = 1 << 20
)

// trimmer removes the WAL that nobody needs, by checkpoints.
type trimmer struct {
	*Keeper
	checkpointAt time.Time
}

func (t *trimmer) round(ctx context.Context, s state) time.Duration {
	if !s.trims {
		return time.Hour
	}
	if running, _ := t.server(); !running {
		return trimInterval
	}
	seen, _ := t.observed.Last()
	periodic := s.refuses() && time.Since(t.checkpointAt) > refusingInterval && !s.disk.Exhausted()
	if s.disk.Free < checkpointSpace || !periodic && t.removable(seen) < s.walDisk.Reserve()/4 {
		return trimInterval
	}
	t.checkpointAt = time.Now()
	err := t.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		if err := advanceMemberSlots(ctx, c, seen, s.view.Needed); err != nil {
			return err
		}
		_, err := c.Exec(ctx, "CHECKPOINT")
		return err
	})
	if err != nil {
		t.Log.Debug("cannot free WAL", "error", err)
	}
	return trimInterval
}

// removable estimates what checkpoints could free. A standby can move the members' slots itself.
func (t *trimmer) removable(seen cluster.Postgres) int64 {
	var kept int64
	for _, slot := range seen.Slots {
		if seen.Primary || slot.Member.Incarnation == 0 {
			kept = max(kept, slot.Kept)
		}
	}
	horizon := int64(max(seen.Replayed, seen.Flushed)) - kept
	return size(slices.DeleteFunc(t.segments(), func(s wal.Segment) bool { return int64(s.End) > horizon }))
}

// advanceMemberSlots lets a standby keep only what the other synchronous standbys would need after
// its promotion, and what a former primary needs to rewind.
func advanceMemberSlots(ctx context.Context, c *pgx.Conn, seen cluster.Postgres, needed cluster.LSN) error {
	var names []string
	for _, slot := range seen.Slots {
		if !seen.Primary && slot.Member.Incarnation != 0 {
			names = append(names, slot.Name)
		}
	}
	_, err := c.Exec(ctx, `SELECT pg_replication_slot_advance(slot_name, target)
		FROM pg_replication_slots, pg_control_checkpoint(), least(redo_lsn, $2::text::pg_lsn) target
		WHERE slot_name = ANY ($1) AND pg_is_in_recovery() AND active_pid IS NULL AND restart_lsn < target`, names, wal.Text(needed))
	if err != nil {
		return fmt.Errorf("advance the members' slots: %w", err)
	}
	return nil
}
