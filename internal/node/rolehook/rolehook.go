// Package rolehook runs the user's program when a node's role changes. The agent only
// reports roles and never waits for the program.
package rolehook

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Role is the value of HOLDFAST_ROLE.
type Role string

// The roles.
const (
	Primary Role = "primary" // accepts writes
	Replica Role = "replica" // runs as a standby
	Offline Role = "offline" // stopped, or a primary that is closed to clients
)

const (
	firstRetry = time.Second
	lastRetry  = time.Minute
	// drainTimeout lets a demoted node release its address while the agent stops.
	drainTimeout = 2 * time.Second
)

// Runner runs one hook at a time, always for the latest role, and repeats it until it
// succeeds. A late "primary" would take a floating IP from the real primary, so outdated
// roles are skipped and a running "primary" hook is killed by a demotion.
type Runner struct {
	board *alarm.Board
	log   *slog.Logger
	wake  chan struct{} // holds a token while latest has not been started

	mu          sync.Mutex
	hooks       config.Hooks
	latest      Event
	stopPrimary context.CancelFunc
	failures    int
}

// New returns a runner that knows no role yet.
func New(c *config.Node, board *alarm.Board, log *slog.Logger) *Runner {
	return &Runner{board: board, log: log, wake: make(chan struct{}, 1), hooks: c.Hooks,
		latest: Event{Cluster: c.Cluster, Node: c.Node}, stopPrimary: func() {}}
}

// Role returns the last observed role, or "".
func (r *Runner) Role() Role {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.latest.Role
}

// Observe records the current role. It never blocks.
func (r *Runner) Observe(role Role, epoch uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest.Epoch = epoch
	if role != r.latest.Role {
		r.latest.Role = role
		r.stopPrimary()
		r.schedule()
	}
}

// Configure replaces the settings. A changed command runs at once for the current role.
func (r *Runner) Configure(h config.Hooks) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(h.OnRoleChange, r.hooks.OnRoleChange) && r.latest.Role != "" {
		r.schedule()
	}
	r.hooks = h
}

// Failures counts the runs that failed or timed out.
func (r *Runner) Failures() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failures
}

func (r *Runner) schedule() {
	wait.Signal(r.wake)
}

// Run runs hooks until ctx ends. On a primary it then returns at once, because a slow agent
// restart would cause a failover.
func (r *Runner) Run(ctx context.Context) {
	drain, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	context.AfterFunc(ctx, func() {
		if r.Role() == Primary {
			stop()
		}
		time.AfterFunc(drainTimeout, stop)
	})
	var retry <-chan time.Time
	var previous Role
	for delay := firstRetry; ; {
		select {
		case <-r.wake:
			delay = firstRetry
		case <-retry:
			delay = min(2*delay, lastRetry)
		case <-ctx.Done():
			if len(r.wake) == 0 || drain.Err() != nil {
				return
			}
		}
		if role, ok := r.runLatest(drain, previous); ok {
			previous, retry = role, nil
		} else {
			retry = time.After(delay)
		}
	}
}

func (r *Runner) runLatest(ctx context.Context, previous Role) (role Role, ok bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.mu.Lock()
	select {
	case <-r.wake: // this run covers it
	default:
	}
	e, hooks := r.latest, r.hooks
	e.Previous = previous
	if e.Role == Primary {
		r.stopPrimary = cancel
	}
	r.mu.Unlock()

	began := time.Now()
	err := e.Run(ctx, hooks)
	switch {
	case err == nil:
		r.board.Set(alarm.HookFailed, "")
		if len(hooks.OnRoleChange) > 0 {
			r.log.Info("role hook finished", "role", e.Role, "took", time.Since(began).Round(time.Millisecond))
		}
	case ctx.Err() != nil:
		r.log.Info("role hook cancelled", "role", e.Role)
	default:
		r.mu.Lock()
		r.failures++
		r.mu.Unlock()
		r.board.Set(alarm.HookFailed, fmt.Sprintf("hooks.on_role_change failed for role %s and will be retried: %v", e.Role, err))
	}
	return e.Role, err == nil
}
