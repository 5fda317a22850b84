package lifecycle

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// CheckBinary refuses an installed Postgres that must not run this data directory.
func (lc *Lifecycle) CheckBinary(ctx context.Context) error {
	major, minor, err := lc.Version(ctx)
	if err != nil {
		return err
	}
	return errors.Join(pgconf.CheckVersion(major, minor), datadir.CheckMajor(lc.DataDir, lc.BinDir, major))
}

// RestartStandby begins a fast shutdown of a standby. The core starts it again like any
// standby that exits, so no state has to be undone if the caller goes away.
func (lc *Lifecycle) RestartStandby(ctx context.Context) error {
	s := lc.postmaster.Current()
	if err := lc.Checkpoint(ctx); err != nil { // shortens the shutdown and the replay after it
		return err
	}
	var standby bool
	err := lc.sessions.WithNew(ctx, func(c *pgx.Conn) error { return c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby) })
	if err != nil {
		return err
	}
	if s == nil || !standby {
		return errors.New("the server is not a running standby")
	}
	lc.Log.Info("restarting the standby on request")
	return proc.Signal(s.Process, syscall.SIGINT)
}

// StopCleanly stops Postgres on a host without a running agent. After within, the fast
// shutdown becomes an immediate one, which is an error.
func (lc *Lifecycle) StopCleanly(ctx context.Context, within time.Duration) error {
	if lc.postmaster.Current() == nil {
		return nil
	}
	lc.access.WriteClosed()
	if err := lc.postmaster.Terminate(ctx, within); err != nil {
		return err
	}
	control, err := wal.ReadControl(lc.DataDir)
	if err == nil && control.State != wal.ShutDown && control.State != wal.ShutDownInRecovery {
		err = errors.New("the server stopped without a shutdown checkpoint and will run crash recovery at its next start")
	}
	return err
}

// replayPatience is how long replay may stand still before FlushReplay gives up.
const replayPatience = 3 * time.Second

// FlushReplay lets a standby replay what it has received, and write that to its tables' files.
// A shutdown is then quick and clean.
func (lc *Lifecycle) FlushReplay(ctx context.Context) error {
	err := lc.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		var target, last int64
		err := c.QueryRow(ctx, "SELECT coalesce(pg_last_wal_receive_lsn() - '0/0', 0)::bigint").Scan(&target)
		for movedAt := time.Now(); err == nil; wait.Sleep(ctx, 20*time.Millisecond) {
			var replayed int64
			err = c.QueryRow(ctx, "SELECT (pg_last_wal_replay_lsn() - '0/0')::bigint").Scan(&replayed)
			if replayed > last {
				last, movedAt = replayed, time.Now()
			}
			if last >= target || time.Since(movedAt) > replayPatience {
				break
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	return lc.Checkpoint(ctx)
}
