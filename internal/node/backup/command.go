package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	commandStall = 30 * time.Second // on one file
	gapAlarmFor  = time.Hour        // the agent cannot see the backup that repairs a gap
)

// commandWatcher supervises a user's archive_command on the primary. Only retainWAL's
// goroutine uses it.
type commandWatcher struct {
	*Service
	slot *slot

	queuedFor cluster.Timeline // the backlog before this timeline is queued
	size      xlog.LSN         // of a segment
	oldest    string           // the first file that waits
	since     time.Time
	gap       string
	gapAt     time.Time
}

// check publishes how far the command has archived, and returns the text of its alarm.
func (w *commandWatcher) check(ctx context.Context, state State) string {
	if !w.Postgres.HasArchiveCommand() {
		w.queuedFor = 0
		w.share(func(x *api.SharedArchiveStatus) { x.CommandLSN = 0 })
		return ""
	}
	if state.stoppedPrimary(w.Self) {
		if err := w.commandBacklog(); err != nil {
			return err.Error()
		}
	}
	if !state.Open || !state.Postgres.Primary {
		return ""
	}
	if w.queuedFor != state.ClusterState.Timeline {
		if err := w.withConn(ctx, func(c *pgx.Conn) error { return w.queueBacklog(ctx, c, state.ClusterState.Chain) }); err != nil {
			return err.Error()
		}
		w.queuedFor = state.ClusterState.Timeline
	}
	if err := w.checkQueue(ctx, xlog.LSN(state.Postgres.End)); err != nil {
		return err.Error()
	}
	if time.Since(w.gapAt) < gapAlarmFor {
		return "WAL file " + w.gap + " may be missing from archive_command's archive after the failover: take a new base backup"
	}
	return ""
}

// queueBacklog queues what earlier primaries may not have archived. A standby marks every
// file that it receives as done.
func (w *commandWatcher) queueBacklog(ctx context.Context, c *pgx.Conn, h xlog.History) error {
	var on bool
	if err := c.QueryRow(ctx, "SELECT current_setting('archive_mode') <> 'off'").Scan(&on); err != nil || !on {
		return cmp.Or(err, errors.New("archive_command does not run until Postgres restarts: see `holdfast restart --help`"))
	}
	held, size, err := w.slot.position(ctx, c)
	if err != nil {
		return err
	}
	w.size = size
	for _, name := range backlog(h, cmp.Or(w.Status().CommandLSN, held, h.Fork()), size) {
		if err := w.Postgres.QueueForArchiver(name); errors.Is(err, fs.ErrNotExist) {
			w.gap, w.gapAt = name, time.Now()
		} else if err != nil {
			return fmt.Errorf("queue %s for archive_command: %w", name, err)
		}
	}
	_, err = c.Exec(ctx, "SELECT pg_switch_wal()") // wakes the archiver, and completes the segment with the fork
	return err
}

// backlog returns the files of earlier timelines that a restore needs from a position on. That
// includes the histories of skipped timelines, because Postgres stops at the first missing one.
func backlog(h xlog.History, from, size xlog.LSN) (names []string) {
	from = from.Floor(size)
	for t := h.Before(from).Timeline() + 1; t < h.Timeline(); t++ {
		names = append(names, wal.HistoryName(t))
	}
	for ; from < h.Fork().Floor(size); from += size {
		names = append(names, h.Segment(from, size).Name())
	}
	return names
}

// checkQueue reads the archiver's queue. end must have been flushed before the call.
func (w *commandWatcher) checkQueue(ctx context.Context, end xlog.LSN) error {
	entries, err := os.ReadDir(filepath.Join(w.walDir(), "archive_status"))
	if err != nil {
		return err
	}
	oldest, waiting, position := "", 0, end.Floor(w.size)
	for _, e := range entries {
		if name, ready := strings.CutSuffix(e.Name(), ".ready"); ready {
			oldest, waiting = cmp.Or(oldest, name), waiting+1
			if segment, ok := wal.ParseSegment(name, uint64(w.size)); ok {
				position = min(position, segment.Start)
			}
		}
	}
	w.share(func(x *api.SharedArchiveStatus) { x.CommandLSN = position })
	if oldest != w.oldest {
		w.oldest, w.since = oldest, time.Now()
	}
	if oldest == "" || time.Since(w.since) < errorGrace {
		return nil
	}
	var failed string
	err = w.withConn(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT last_failed_wal FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, '-infinity')").Scan(&failed)
	})
	advice := fmt.Sprintf("(files waiting: %d): see %s", waiting, filepath.Join(w.StateDir, "postgres.log"))
	switch {
	case err == nil:
		return fmt.Errorf("archive_command fails for %s %s", failed, advice)
	case time.Since(w.since) > commandStall: // it hangs, or fails in a way that Postgres does not count
		return fmt.Errorf("archive_command has not archived %s in %s %s", oldest, time.Since(w.since).Round(time.Second), advice)
	}
	return nil
}
