package instance

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// CheckBinary refuses an installed Postgres that must not run this data directory.
func (i *Instance) CheckBinary(ctx context.Context) error {
	major, minor, err := i.version(ctx)
	if err != nil {
		return err
	}
	return errors.Join(CheckVersion(major, minor), checkMajor(i.cfg.DataDir, i.cfg.BinDir, major))
}

// RestartStandby begins a fast shutdown of a standby. The core starts it again like any
// standby that exits, so no state has to be undone if the caller goes away.
func (i *Instance) RestartStandby(ctx context.Context) error {
	s := i.postmaster.current()
	if err := i.lifecycle.checkpoint(ctx); err != nil { // shortens the shutdown and the replay after it
		return err
	}
	var standby bool
	err := i.sessions.withNew(ctx, func(c *pgx.Conn) error { return c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby) })
	if err != nil {
		return err
	}
	if s == nil || !standby {
		return errors.New("the server is not a running standby")
	}
	i.log.Info("restarting the standby on request")
	return proc.Signal(s.Process, syscall.SIGINT)
}

// StopCleanly stops Postgres on a host without a running agent. After within, the fast
// shutdown becomes an immediate one, which is an error.
func (i *Instance) StopCleanly(ctx context.Context, within time.Duration) error {
	if i.postmaster.current() == nil {
		return nil
	}
	i.access.writeClosed()
	if err := i.postmaster.terminate(ctx, within); err != nil {
		return err
	}
	control, err := wal.ReadControl(i.cfg.DataDir)
	if err == nil && control.State != wal.ShutDown && control.State != wal.ShutDownInRecovery {
		err = errors.New("the server stopped without a shutdown checkpoint and will run crash recovery at its next start")
	}
	return err
}
