// Package syncrep controls what commits on a primary wait for, and verifies that they do.
package syncrep

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Manager changes synchronous_standby_names (SSN), verifies that it is in effect and
// repairs overrides.
type Manager struct {
	*pgenv.Env
	config     *pgconf.Config
	observed   *observed.State
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	work       *worker.Queue

	mu        sync.Mutex // taken before config.mu
	change    *ssnChange // the latest
	repairAt  time.Time  // when to repair an overridden SSN
	cancelled int        // commits that may have returned unreplicated
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, seen *observed.State, pm *postmaster.Postmaster, ss *session.Sessions,
	work *worker.Queue) *Manager {
	return &Manager{Env: en, config: config, observed: seen, postmaster: pm, sessions: ss,
		work: work}
}

var errSuperseded = errors.New("superseded by a later change")

// ssnChange is one change of synchronous_standby_names in progress.
type ssnChange struct {
	want          string
	of            *postmaster.Server // nil while queued
	cancel        context.CancelCauseFunc
	ended         chan struct{}
	done          cluster.Done       // once ended
	releaseWaiter context.CancelFunc // releases the latest duplicate request
}

func (c *ssnChange) hasEnded() bool {
	return wait.Received(c.ended)
}

// pendingChange returns the running change to want, or nil. The core repeats slow requests;
// restarting each time might never finish on a busy server.
func (sr *Manager) pendingChange(want string) *ssnChange {
	sr.mu.Lock()
	defer sr.mu.Unlock()
	r := sr.change
	if r == nil || r.want != want || r.of != nil && r.of.HasExited() || r.hasEnded() {
		return nil
	}
	return r
}

// SetSSN writes the permit, reloads, and answers once the setting is in effect. A different
// SSN supersedes it.
func (sr *Manager) SetSSN(x cluster.SetSSN, tell func(cluster.Event)) worker.Task {
	want := pgname.SSN(sr.Cluster, x.SSN)
	if r := sr.pendingChange(want); r != nil {
		latest, let := context.WithCancel(sr.Lifetime)
		sr.mu.Lock()
		if r.releaseWaiter != nil {
			r.releaseWaiter() // only the latest request needs an answer
		}
		r.releaseWaiter = let
		sr.mu.Unlock()
		return worker.Task{ID: x.ID, Rest: func(context.Context) cluster.Done {
			defer let()
			select {
			case <-r.ended:
				return r.done
			case <-latest.Done():
				return cluster.Done{}
			}
		}}
	}
	within, end := context.WithCancelCause(sr.Lifetime)
	run := &ssnChange{want: want, cancel: end, ended: make(chan struct{})}
	sr.mu.Lock()
	if sr.change != nil {
		sr.change.cancel(errSuperseded)
	}
	sr.change = run
	sr.mu.Unlock()
	t := sr.changeTask(x.ID, run, within, tell)
	files, rest := t.Files, t.Rest
	t.Files = func(ctx context.Context) error {
		err := files(ctx)
		if err != nil {
			run.done = cluster.Done{Why: err.Error()}
			close(run.ended)
		}
		return err
	}
	t.Rest = func(ctx context.Context) cluster.Done {
		defer close(run.ended)
		defer end(nil)
		run.done = rest(ctx)
		return run.done
	}
	return t
}

// changeTask returns the task that carries out run.
func (sr *Manager) changeTask(id uint64, run *ssnChange, within context.Context, tell func(cluster.Event)) worker.Task {
	want := run.want
	var s *postmaster.Server
	return worker.Task{ID: id,
		Files: func(context.Context) error {
			if within.Err() != nil {
				return context.Cause(within)
			}
			s = sr.postmaster.Current()
			first := want
			if s != nil && want == "" {
				if err := sr.postmaster.ClearSyncVerified(s); err != nil {
					return err
				}
			}
			sr.mu.Lock()
			run.of = s
			sr.mu.Unlock()
			if last, _ := sr.observed.Last(); s != nil && !s.SyncVerified() && last.Primary && want != "" {
				first = pgname.SSN(sr.Cluster, pgconf.BlockAll) // the checkpointer may not have enabled waiting yet
			}
			return sr.permitSSN(within, first)
		},
		Rest: func(context.Context) cluster.Done {
			if s != nil {
				ctx, cancel := postmaster.UntilExit(within, s)
				defer cancel()
				err := sr.apply(ctx, within, s, want, func() { tell(cluster.Reloaded{ID: id}) })
				if err != nil && errors.Is(context.Cause(ctx), postmaster.ErrNotRunning) {
					err = sr.permitSSN(within, want) // applies at the next start
				}
				if err != nil {
					return cluster.Done{Why: err.Error()}
				}
			}
			if within.Err() != nil {
				return cluster.Done{Why: context.Cause(within).Error()}
			}
			return cluster.Done{OK: true}
		}}
}

// permitSSN writes ssn into the permit, unless the change was superseded.
func (sr *Manager) permitSSN(within context.Context, ssn string) error {
	err := sr.config.EditPermit(func(p *pgconf.Permit) {
		if within.Err() == nil {
			p.HasSSN, p.SSN = true, ssn
		}
	})
	return errors.Join(err, context.Cause(within))
}

// apply returns once no process of s can release a commit under an older SSN. An unverified
// primary first blocks all commits until one is seen waiting.
func (sr *Manager) apply(ctx, within context.Context, s *postmaster.Server, want string, reloaded func()) error {
	none := pgname.SSN(sr.Cluster, pgconf.BlockAll)
	for {
		ssn := sr.config.WantedSSN()
		primary, err := sr.reloadTo(ctx, s, ssn, reloaded)
		if err != nil {
			return err
		}
		waits := s.SyncVerified()
		switch {
		case ssn == want && (want == "" || !primary || waits):
			return nil
		case ssn == none && primary && !waits:
			if err := sr.canary(ctx); err != nil {
				return err
			}
			if err := sr.postmaster.MarkSyncVerified(within, s); err != nil {
				return err
			}
			ssn = want
		case primary && !waits:
			ssn = none
		default:
			ssn = want
		}
		if err := sr.permitSSN(within, ssn); err != nil {
			return err
		}
		if ssn == none && want == none && s.SyncVerified() {
			return nil
		}
	}
}

// reloadTo reloads and waits until a new connection shows ssn and no walsender uses older
// settings. A standby has no waiting commits, so the spare connection suffices there.
func (sr *Manager) reloadTo(ctx context.Context, s *postmaster.Server, ssn string, reloaded func()) (primary bool, err error) {
	if last, of := sr.observed.Last(); of != s || !last.Primary {
		primary, err = sr.reloadAndWait(ctx, s, ssn, false, reloaded)
		if err != nil || !primary {
			return primary, err
		}
	}
	return sr.reloadAndWait(ctx, s, ssn, true, reloaded)
}

func (sr *Manager) reloadAndWait(ctx context.Context, s *postmaster.Server, ssn string, fresh bool, reloaded func()) (primary bool, err error) {
	ask := sr.sessions.WithSpare
	if fresh {
		ask = sr.sessions.WithNew
	}
	before, was, err := loadedAt(ctx, ask, func() bool { return !fresh && fileops.Exists(filepath.Join(sr.DataDir, "standby.signal")) })
	if pgsession.SQLState(err) == session.CannotConnectNow {
		// A standby that refuses connections has no session with old settings.
		// The SSN is verified after promotion.
		err := proc.Signal(s.Process, syscall.SIGHUP)
		reloaded()
		return false, err
	}
	if err != nil {
		return false, err
	}
	if was == "" && s.SyncVerified() { // overridden, perhaps while no agent was running
		if fresh {
			sr.noteOverride(`""`)
		}
		if err := sr.postmaster.ClearSyncVerified(s); err != nil {
			return false, err
		}
	}
	if err := proc.Signal(s.Process, syscall.SIGHUP); err != nil {
		return false, err
	}
	reloaded()
	due, again, repaired := 300*time.Millisecond, time.Now(), false
	var proof *senderBarrier
	err = wait.Until(ctx, 2*time.Millisecond, func() bool {
		done, overruled := false, ""
		_ = ask(ctx, func(c *pgx.Conn) error {
			var at time.Time
			var shows string
			if err := c.QueryRow(ctx, "SELECT pg_conf_load_time(), current_setting($1), NOT pg_is_in_recovery()", pgconf.SSNSetting).Scan(&at, &shows, &primary); err != nil {
				return err
			}
			if at.Equal(before) || shows != ssn {
				if !at.Equal(before) && primary {
					overruled = fmt.Sprintf("%q", shows)
				}
				return nil
			}
			if !primary || !fresh {
				done = true
				return nil
			}
			if proof == nil {
				proof = newSenderBarrier()
			}
			// This connection started after the reload, so every walsender has been signalled.
			for ctx.Err() == nil && !done {
				var err error
				if done, err = proof.poll(ctx, c); err != nil {
					return err
				}
				if !done {
					wait.Sleep(ctx, time.Millisecond)
				}
			}
			return nil
		})
		if overruled != "" && !repaired {
			due = ssnGracePeriod
		}
		if !done && time.Since(again) > due {
			// The reload was rejected or overridden. Repair the files and retry.
			again, due, repaired = time.Now(), time.Second, true
			if overruled != "" && s.SyncVerified() {
				sr.noteOverride(overruled)
				if err := sr.postmaster.ClearSyncVerified(s); err != nil {
					sr.Log.Error("cannot mark synchronous replication as unverified", "error", err)
				}
			}
			if err := sr.config.Repair(); err != nil {
				sr.Log.Error("cannot repair Postgres configuration", "error", err)
			}
			_ = proc.Signal(s.Process, syscall.SIGHUP)
		}
		return done
	})
	return primary, err
}

// loadedAt returns the configuration load time and the SSN in effect. It waits for a server
// that refuses connections, unless mayStay reports true.
func loadedAt(ctx context.Context, ask func(context.Context, func(*pgx.Conn) error) error, mayStay func() bool) (at time.Time, ssn string, err error) {
	var last error
	err = wait.Until(ctx, 5*time.Millisecond, func() bool {
		last = ask(ctx, func(c *pgx.Conn) error {
			return c.QueryRow(ctx, "SELECT pg_conf_load_time(), current_setting($1)", pgconf.SSNSetting).Scan(&at, &ssn)
		})
		if pgsession.SQLState(last) != session.CannotConnectNow {
			return last == nil
		}
		if mayStay() {
			return true
		}
		wait.Sleep(ctx, 45*time.Millisecond) // each attempt forks a backend
		return false
	})
	if err == nil {
		return at, ssn, last
	}
	if last != nil {
		err = fmt.Errorf("%w (last: %v)", err, last)
	}
	return at, ssn, err
}
