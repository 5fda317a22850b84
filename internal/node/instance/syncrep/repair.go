package syncrep

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ssnGracePeriod is how long the monitor's session may lag behind a reload.
const ssnGracePeriod = 50 * time.Millisecond

// Enforce repairs an SSN overridden by ALTER SYSTEM or postgresql.conf. It covers standbys
// too, since they may be promoted.
func (sr *Manager) Enforce(s *postmaster.Server, shown string, primary bool) {
	sr.mu.Lock()
	run := sr.change
	// Check for a running change first: until it ends, the permit may hold an intermediate SSN.
	changing := run != nil && !run.hasEnded()
	want := sr.config.WantedSSN()
	calm := changing || shown == want || !s.Managed
	if calm {
		sr.repairAt = time.Time{}
	} else if sr.repairAt.IsZero() {
		sr.repairAt = time.Now().Add(ssnGracePeriod)
	}
	late := !calm && time.Now().After(sr.repairAt)
	if late {
		sr.repairAt = time.Now().Add(time.Second) // limit the rate: repairs cannot help while reloads are rejected
	}
	sr.mu.Unlock()
	if !late {
		return
	}
	if shown == "" || primary { // on a standby only an empty SSN disables waiting
		if err := sr.postmaster.ClearSyncVerified(s); err != nil {
			sr.Log.Error("cannot mark synchronous replication as unverified", "error", err)
		}
	}
	if primary {
		sr.noteOverride(fmt.Sprintf("%q", shown))
		sr.reapply(s, want, run)
		return
	}
	sr.work.Add(worker.Task{Files: func(context.Context) error {
		err := sr.config.Repair()
		if err != nil {
			sr.Log.Error("cannot repair Postgres configuration", "error", err)
		}
		return errors.Join(err, proc.Signal(s.Process, syscall.SIGHUP))
	}})
}

// reapply restores an overridden SSN and verifies again that commits wait, since the
// checkpointer may have seen an empty one. It does nothing if a change newer than last exists.
func (sr *Manager) reapply(s *postmaster.Server, want string, last *ssnChange) {
	within, end := context.WithCancelCause(sr.Lifetime)
	run := &ssnChange{want: want, of: s, cancel: end, ended: make(chan struct{})}
	sr.mu.Lock()
	other := sr.change != last
	if !other {
		sr.change = run
	}
	sr.mu.Unlock()
	if other {
		end(nil)
		return
	}
	sr.work.Add(worker.Task{
		Files: func(context.Context) error {
			err := sr.config.Repair()
			if err == nil && want != "" {
				err = sr.permitSSN(within, pgname.SSN(sr.Cluster, pgconf.BlockAll))
			}
			if err != nil {
				if !errors.Is(err, errSuperseded) {
					sr.Log.Error("cannot repair Postgres configuration", "error", err)
				}
				run.done = cluster.Done{Why: err.Error()}
				end(nil)
				close(run.ended) // the next poll or AllowClients retries
			}
			return err
		},
		Rest: func(context.Context) cluster.Done {
			defer close(run.ended)
			defer end(nil)
			ctx, cancel := postmaster.UntilExit(within, s)
			defer cancel()
			err := postmaster.ErrNotRunning
			for err != nil && ctx.Err() == nil { // giving up would leave all commits blocked
				if err = sr.apply(ctx, within, s, want, func() {}); err != nil {
					wait.Sleep(ctx, 200*time.Millisecond)
				}
			}
			switch {
			case err == nil:
			case within.Err() == nil:
				err = sr.permitSSN(within, want) // the server exited; applies at the next start
			case sr.Lifetime.Err() != nil && !errors.Is(context.Cause(within), errSuperseded):
				// The agent is stopping. Unblock commits; the next agent verifies again.
				err = errors.Join(sr.config.EditPermit(func(p *pgconf.Permit) { p.SSN = want }), proc.Signal(s.Process, syscall.SIGHUP))
			}
			run.done = (cluster.Done{OK: err == nil})
			if err != nil {
				run.done.Why = err.Error()
			}
			return run.done
		},
	})
}

// noteOverride counts an overridden SSN as a cancelled wait: commits may have returned
// unreplicated.
func (sr *Manager) noteOverride(shown string) {
	sr.Log.Error("synchronous_standby_names was overridden, restoring it; recent commits may not be replicated", "shown", shown)
	sr.mu.Lock()
	defer sr.mu.Unlock()
	sr.cancelled++
}

// CountCancelled counts a line of the server log that shows a cancelled wait. Canary commits are not logged.
func (sr *Manager) CountCancelled(line string) {
	if waitCancelled(line) {
		sr.mu.Lock()
		defer sr.mu.Unlock()
		sr.cancelled++
	}
}

// CancelledWaits counts the commits that may have returned without being replicated.
func (sr *Manager) CancelledWaits() int {
	sr.mu.Lock()
	defer sr.mu.Unlock()
	return sr.cancelled
}

// waitCancelled reports whether a log line shows a commit that returned without a standby's
// acknowledgement. A wait that ends with its session returns nothing to the client.
func waitCancelled(line string) bool {
	const message = "canceling wait for synchronous replication"
	return strings.Contains(line, "WARNING:  "+message) || strings.Contains(line, "WARNING:  01000: "+message) // log_error_verbosity = verbose
}
