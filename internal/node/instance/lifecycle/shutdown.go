package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Checkpoint runs CHECKPOINT and records when it started.
func (lc *Lifecycle) Checkpoint(ctx context.Context) error {
	s := lc.postmaster.Current()
	if s == nil {
		return postmaster.ErrNotRunning
	}
	began := time.Now()
	if err := lc.sessions.Exec(ctx, "CHECKPOINT"); err != nil {
		return err
	}
	lc.mu.Lock()
	lc.checkpointOf, lc.checkpointAt = s, began
	lc.mu.Unlock()
	return nil
}

// checkpointFreshFor is how long after its start a checkpoint makes another one before a
// shutdown unnecessary.
const checkpointFreshFor = time.Second

func (lc *Lifecycle) justCheckpointed(s *postmaster.Server) bool {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	return lc.checkpointOf == s && time.Since(lc.checkpointAt) < checkpointFreshFor
}

// CleanShutdown checkpoints, stops fast within bound, and returns the end of WAL.
func (lc *Lifecycle) CleanShutdown(ctx context.Context, bound time.Duration, took *worker.Stopwatch) (cluster.LSN, error) {
	s := lc.postmaster.Current()
	if s == nil {
		return 0, postmaster.ErrNotRunning
	}
	limit := time.Now().Add(bound)
	within, cancel := context.WithDeadline(ctx, limit)
	defer cancel()
	// Checkpoint first, while sessions continue. If that uses up the time, Postgres keeps running.
	if !lc.justCheckpointed(s) {
		err := lc.sessions.WithSpare(within, func(c *pgx.Conn) error {
			_, err := c.Exec(within, "CHECKPOINT")
			return err
		})
		if err != nil && !session.LockedOut(err) { // a restart is the way out of a lockout
			return 0, fmt.Errorf("checkpoint before shutdown: %w", err)
		}
		took.Lap("checkpoint")
	}
	if left := time.Until(limit); left < bound/4 {
		return 0, errors.New("the checkpoint left too little time for the shutdown")
	}
	defer lc.postmaster.SetBlocked("")
	if err := lc.postmaster.BeginFastStop(s, 0); err != nil { // clients are waiting
		return 0, err
	}
	if !lc.postmaster.AwaitExit(within, s, time.Until(limit)) {
		return 0, fmt.Errorf("the server did not stop within %v", bound)
	}
	took.Lap("down")
	data, err := lc.ControlData(ctx)
	if err != nil {
		return 0, err
	}
	took.Lap("control")
	if state := data["Database cluster state"]; !strings.HasPrefix(state, "shut down") {
		return 0, fmt.Errorf("the server stopped without a shutdown checkpoint (state %q)", state)
	}
	end, err := lc.shutdownEnd(ctx, data)
	took.Lap("record")
	return end, err
}

// shutdownEnd returns the end of the shutdown checkpoint record, which a standby must reach to
// have all WAL.
func (lc *Lifecycle) shutdownEnd(ctx context.Context, control map[string]string) (cluster.LSN, error) {
	at, err := localwal.ParseLSN(control["Latest checkpoint location"])
	if err != nil {
		return 0, fmt.Errorf("parse shutdown checkpoint location: %w", err)
	}
	tl, err := strconv.ParseUint(control["Latest checkpoint's TimeLineID"], 10, 32)
	if err != nil {
		return 0, err
	}
	segment, err := strconv.ParseUint(control["Bytes per WAL segment"], 10, 32)
	if err != nil || segment == 0 {
		return 0, fmt.Errorf("invalid WAL segment size %q", control["Bytes per WAL segment"])
	}
	first := wal.SegmentAt(cluster.Timeline(tl), wal.LSN(at), wal.LSN(segment))
	last := wal.SegmentAt(first.Timeline, first.End, first.Size()) // the record may continue there
	if !fileops.Exists(filepath.Join(lc.DataDir, "pg_wal", last.Name())) {
		last = first
	}
	out, err := lc.Waldump(ctx, first, last, "-s", wal.Text(at), "-n", "1")
	if err != nil {
		return 0, fmt.Errorf("read the shutdown checkpoint: %w", err)
	}
	size, err := recordSize(string(out))
	if err != nil {
		return 0, err
	}
	return recordEnd(at, size, cluster.LSN(segment)), nil
}

// recordSize reads "len (rec/tot):  114/  114" out of a line of pg_waldump's.
func recordSize(line string) (int, error) {
	_, rest, ok := strings.Cut(line, "len (rec/tot):")
	if ok {
		if _, rest, ok = strings.Cut(rest, "/"); ok {
			num, _, _ := strings.Cut(rest, ",")
			n, err := strconv.Atoi(strings.TrimSpace(num))
			if err == nil && n > 0 && strings.Contains(line, "CHECKPOINT_SHUTDOWN") {
				return n, nil
			}
		}
	}
	return 0, fmt.Errorf("expected a shutdown checkpoint, pg_waldump shows %q", strings.TrimSpace(line))
}

const (
	walBlock  = 8192
	shortHead = 24 // of a page
	longHead  = 40 // of a segment's first page
)

// recordEnd returns the end of a record of size bytes, including alignment and page headers.
func recordEnd(at cluster.LSN, size int, segment cluster.LSN) cluster.LSN {
	left := (size + 7) &^ 7
	for {
		room := walBlock - int(at%walBlock)
		if left <= room {
			return at + cluster.LSN(left)
		}
		left -= room
		at += cluster.LSN(room)
		if at%segment == 0 {
			at += longHead
		} else {
			at += shortHead
		}
	}
}
