// Package rollback carries out the agent's side of `holdfast cluster rollback`. Package change decides.
package rollback

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

const (
	stepInterval = 100 * time.Millisecond
	// silenceLimit is how long a member may be unreachable before the old state is reopened.
	silenceLimit = 15 * time.Second
	overdueLimit = 2 * time.Minute
	// archiveTimeout is how long the archive gets for the last commits.
	archiveTimeout = 15 * time.Second
)

// Runner carries out rollbacks. Every agent has one, so that a rollback ends without the command
// and without the primary.
type Runner struct {
	proc   *process.Process
	obs    *observe.Observations
	store  *store.Store
	client *transport.Client
	inst   *instance.Instance // nil on a witness
	parts  Parts
	copy   *memberCopy // nil on a witness

	carried *carriedStore
	// sequenceLogs is from the WAL that the next rollback gives up, or nil.
	sequenceLogs atomic.Pointer[xlog.SequenceLogs]

	begun chan struct{} // wakes Run

	mu         sync.Mutex
	tracker    change.RollbackTracker
	undrain    func() // lets the proxies send transactions again
	cancelTask context.CancelFunc
}

// Parts are the other parts of the agent that a rollback uses.
type Parts struct {
	Status  *status.Reporter
	Backups *backup.Service // nil on a witness
	Proxies *proxyhub.Hub

	Importing func(context.Context) (bool, error)
}

// New returns a Runner. Run starts it.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, inst *instance.Instance, parts Parts) *Runner {
	r := &Runner{proc: p, obs: obs, store: state, client: client, inst: inst, parts: parts, begun: make(chan struct{}, 1), carried: newCarriedStore(p.Config.State),
		tracker: change.RollbackTracker{Silence: silenceLimit, Overdue: overdueLimit}}
	if inst != nil {
		r.copy = &memberCopy{proc: p, obs: obs, store: state, inst: inst, backups: parts.Backups}
	}
	return r
}

// Restored returns the copy that this member offers, or nil. It does no I/O.
func (rn *Runner) Restored() *api.RestoredCopy {
	if rn.copy == nil {
		return nil
	}
	return rn.copy.offered()
}

// Run advances a rollback while there is one, and otherwise removes copies that are of no use. It
// returns when ctx ends.
func (rn *Runner) Run(ctx context.Context) {
	if rn.copy != nil {
		defer rn.copy.close()
	}
	for pause := stepInterval; ; {
		select {
		case <-ctx.Done():
			return
		case <-rn.begun:
		case <-time.After(pulse.Next(time.Now(), pause)):
		}
		v := rn.obs.Latest()
		rn.mu.Lock()
		tracking := !rn.tracker.Idle()
		rn.mu.Unlock()
		pause = time.Second
		if v.ClusterState.Rollback.Active() || tracking {
			pause = stepInterval
			rn.step(ctx)
		} else if v.Known && rn.copy != nil {
			rn.copy.tidy(ctx, v.ClusterState)
			rn.carried.tidy(v.ClusterState.Rollback)
		}
	}
}

// facts asks every member for its state.
func (rn *Runner) facts(ctx context.Context) change.RollbackFacts {
	f := change.RollbackFacts{Self: rn.proc.Self, Now: time.Now(), Open: rn.obs.Latest().AcceptsWrites()}
	_, answers, _ := rn.parts.Status.AskAll(ctx)
	for _, l := range answers {
		if l != nil && l.Known {
			f.Members = append(f.Members, memberOf(l))
		}
	}
	return f
}

func memberOf(l *api.Local) change.RollbackMember {
	m := change.RollbackMember{Node: l.Node, Version: l.ClusterState.Version, Busy: l.Busy, Recloning: l.Recloning, Postgres: l.Postgres}
	if l.Restored != nil {
		m.Copy = l.Restored.Incarnation
	}
	return m
}

// step writes the next phase, if there is one.
func (rn *Runner) step(ctx context.Context) {
	f := rn.facts(ctx)
	var before cluster.ClusterState
	r, err := rn.store.TryUpdate(ctx, func(r *cluster.ClusterState) error {
		before, *r = *r, r.Clone()
		rn.mu.Lock()
		defer rn.mu.Unlock()
		return process.RunSteps(ctx, rn.tracker.Advance(r, f), func(ctx context.Context, step change.Step) error { return rn.do(ctx, step, before.Rollback) })
	})
	if _, unknown := errors.AsType[change.UnknownStepError](err); unknown {
		rn.proc.Cancel(err)
	}
	if err != nil {
		return
	}
	if r.Rollback.Phase != before.Rollback.Phase {
		rn.proc.Log.Info("rollback", "phase", r.Rollback.Phase, "reason", r.Rollback.Reason)
	}
	if r.Version != before.Version {
		rn.proc.Tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	}
}

// do executes one step of b. The caller holds rn.mu.
func (rn *Runner) do(ctx context.Context, step change.Step, b cluster.Rollback) error {
	switch step {
	case change.CancelTask:
		rn.cancelTask()
	case change.ResumeProxies:
		rn.undrain()
	case change.SaveCarried:
		rn.startTask(ctx, func(ctx context.Context) { rn.saveCarried(ctx, b) })
	case change.FinishArchive:
		rn.startTask(ctx, func(ctx context.Context) { rn.finishArchive(ctx, b.Since) })
	default:
		return change.UnknownStepError{Step: step}
	}
	return nil
}

func (rn *Runner) startTask(ctx context.Context, task func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	rn.cancelTask = cancel
	rn.proc.Work.Go(func() {
		defer cancel()
		task(ctx)
	})
}

func (rn *Runner) finishArchive(ctx context.Context, since uint64) {
	end, err := rn.parts.Backups.FinishForRollback(ctx, archiveTimeout)
	failure := ""
	if err != nil {
		end, failure = cluster.Point{}, "the archive could not catch up: "+err.Error()
	}
	rn.mu.Lock()
	defer rn.mu.Unlock()
	rn.tracker.TaskEnded(since, end, failure)
}
