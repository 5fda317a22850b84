package postmaster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// MarkStopping records that the server's exit is the agent's doing.
func (s *Server) MarkStopping() { s.stopBegan.CompareAndSwap(nil, new(time.Now())) }

// Stopping reports whether the agent has begun to stop the server.
func (s *Server) Stopping() bool { return s.stopBegan.Load() != nil }

// Quit sends SIGQUIT to the running server.
func (pm *Postmaster) Quit() {
	if s := pm.Current(); s != nil {
		s.MarkStopping()
		pm.signalAll(s, syscall.SIGQUIT)
	}
}

// signalAll signals the postmaster and each child. The postmaster writes postmaster.pid before
// it forwards a signal, which blocks on a hung disk.
func (pm *Postmaster) signalAll(s *Server, sig syscall.Signal) {
	if err := proc.Signal(s.Process, sig); err != nil {
		pm.Log.Error("cannot signal Postgres", "signal", sig, "error", err)
	}
	for _, p := range proc.Children(pm.DataDir, s.PID) {
		_ = proc.Signal(p, sig)
	}
}

// FastStopTimeout is when a fast stop becomes an immediate one.
const FastStopTimeout = 5 * time.Second

// cleanStopTimeout replaces FastStopTimeout where only a shutdown checkpoint will do.
const cleanStopTimeout = 9 * time.Minute

// killAfter is when an immediate stop escalates to SIGKILL, shortly after Postgres does so
// itself.
const killAfter = 6 * time.Second

// Stop stops the server, and whatever the cancelled tasks of generation old have started.
func (pm *Postmaster) Stop(ctx context.Context, x cluster.StopPostgres, old *worker.Generation) error {
	ended := make(chan struct{})
	go func() { old.Wait(); close(ended) }()
	within := FastStopTimeout
	if x.Immediate {
		within = 0
	} else if x.Clean {
		within = cleanStopTimeout
	}
	if err := pm.Terminate(ctx, within); err != nil {
		return err
	}
	select {
	case <-ended:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	// Stop anything that a cancelled task started, and wait for orphans.
	err := pm.Terminate(ctx, 0)
	return errors.Join(err, pm.AwaitOrphans(ctx))
}

// OnAnotherPort reports whether an earlier agent started the running server with another port. This agent could not reach it.
func (pm *Postmaster) OnAnotherPort() bool {
	s := pm.Current()
	if s == nil || !s.Managed {
		return false
	}
	_, rest, found := strings.Cut(s.Title, " -c port=")
	port, _, _ := strings.Cut(rest, " ")
	return found && port != strconv.Itoa(pm.Port)
}

// keepWAL stops the shutdown checkpoint from removing WAL. A deposed primary needs the last
// checkpoint before the fork to be rewound.
func (pm *Postmaster) keepWAL(s *Server) {
	if err := pm.config.EditPermit(func(p *pgconf.Permit) { p.KeepWAL = true }); err != nil {
		pm.Log.Warn("cannot raise wal_keep_size before stop", "error", err)
		return
	}
	for _, p := range proc.Children(pm.DataDir, s.PID) {
		if proc.IsAuxiliary(p.Title, "checkpointer") {
			_ = proc.Signal(p, syscall.SIGHUP) // directly: a stopping postmaster does not forward SIGHUP
		}
	}
}

// Terminate tries a fast stop for the given time, then an immediate one, until the server
// exits.
func (pm *Postmaster) Terminate(ctx context.Context, fast time.Duration) error {
	s := pm.Current()
	if s == nil {
		return nil
	}
	defer pm.SetBlocked("")
	s.MarkStopping()
	if fast > 0 {
		pm.keepWAL(s)
		if err := pm.BeginFastStop(s, archivePatience(fast)); err != nil { // there may be no next primary to archive the rest
			return fmt.Errorf("stop Postgres: %w", err)
		}
		pm.AwaitExit(ctx, s, fast)
	}
	began, sig := time.Now(), syscall.SIGQUIT
	for ctx.Err() == nil {
		select {
		case <-s.Exited:
			return nil
		default:
		}
		if time.Since(began) > killAfter {
			sig = syscall.SIGKILL
		}
		pm.signalAll(s, sig)
		pm.AwaitExit(ctx, s, time.Second)
	}
	return context.Cause(ctx)
}

// archivePatience is how long archive_command may delay a fast stop. Clients wait during an upgrade.
func archivePatience(fast time.Duration) time.Duration {
	if fast == cleanStopTimeout {
		fast = FastStopTimeout
	}
	return fast * 4 / 5
}

// AwaitExit reports whether s exits in time, and meanwhile records which processes block the
// stop.
func (pm *Postmaster) AwaitExit(ctx context.Context, s *Server, within time.Duration) bool {
	const ordinaryStop = 2 * time.Second
	s.MarkStopping()
	deadline, tick := time.NewTimer(within), time.NewTicker(250*time.Millisecond)
	defer deadline.Stop()
	defer tick.Stop()
	for {
		select {
		case <-s.Exited:
			return true
		case <-deadline.C:
			return false
		case <-ctx.Done():
			return false
		case <-tick.C:
			if time.Since(*s.stopBegan.Load()) >= ordinaryStop {
				pm.SetBlocked(describeBlockers(proc.Children(pm.DataDir, s.PID)))
			}
		}
	}
}

// describeBlockers names the processes that a stop still waits for.
func describeBlockers(left []proc.Process) string {
	var names []string
	for _, p := range left {
		if what, ok := strings.CutPrefix(p.Title, "postgres: "); ok {
			names = append(names, fmt.Sprintf("%s (pid %d)", what, p.PID))
		}
	}
	if len(names) == 0 {
		return "the postmaster"
	}
	return strings.Join(names[:min(len(names), 5)], ", ")
}

// SetBlocked records the processes that delay a stop, or "".
func (pm *Postmaster) SetBlocked(by string) {
	pm.mu.Lock()
	changed := (pm.blocked == "") != (by == "")
	pm.blocked = by
	pm.mu.Unlock()
	if changed {
		pm.PollNow()
	}
}

// AwaitOrphans waits for the children of a killed postmaster, which prevent a start, and then
// removes its lock files.
func (pm *Postmaster) AwaitOrphans(ctx context.Context) error {
	began := time.Now()
	err := wait.Until(ctx, 5*time.Millisecond, func() bool {
		n := 0
		for _, p := range proc.InDataDir(pm.DataDir) {
			if p.IsChild() && p.PPID == 1 {
				n++
				if time.Since(began) > 2*time.Second {
					_ = proc.Signal(p, syscall.SIGKILL)
				}
			}
		}
		// A shell command of the old server may have inherited the lock; ignore it after a while.
		return n == 0 && (!pm.locked() || time.Since(began) > 4*time.Second && os.Remove(pm.lockPath()) == nil)
	})
	if err != nil {
		return err
	}
	return pm.removeStaleLocks(ctx)
}

// removeStaleLocks removes a dead server's lock files. Postgres honours them while any process
// has the recorded PID, which is likely after a reboot.
func (pm *Postmaster) removeStaleLocks(ctx context.Context) error {
	if len(proc.InDataDir(pm.DataDir)) > 0 {
		return nil // Postgres itself refuses
	}
	if stale, err := pm.pidFileIsStale(ctx); !stale {
		return err
	}
	if err := fileops.Remove(filepath.Join(pm.DataDir, "postmaster.pid")); err != nil {
		return err
	}
	return fileops.Remove(filepath.Join(pm.RunDir, fmt.Sprintf(".s.PGSQL.%d.lock", pm.Port)))
}

// StopBlockers names the processes that delay a stop, or returns "".
func (pm *Postmaster) StopBlockers() string {
	pm.mu.Lock()
	defer pm.mu.Unlock()
	return pm.blocked
}
