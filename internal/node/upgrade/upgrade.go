// Package upgrade carries out the agent's side of a major upgrade of PostgreSQL.
package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgupgrade"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/proxyhub"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	stepInterval = 100 * time.Millisecond
	// silenceLimit is how long the primary may be unreachable before the others roll back.
	silenceLimit = 15 * time.Second
	overdueLimit = time.Minute
	// checkpointTimeout is how long the checkpoint before the stop may take. Clients still write then.
	checkpointTimeout = 10 * time.Minute
	// drainTimeout is how long the old archive gets for the last commit.
	drainTimeout = 15 * time.Second
)

// Upgrader carries out a major upgrade. Every agent runs one, so that the upgrade ends without
// the command and without the primary.
type Upgrader struct {
	proc   *process.Process
	obs    *observe.Observations
	store  *store.Store
	client *transport.Client
	inst   *instance.Instance // nil on a witness
	parts  Parts

	flushes atomic.Int32 // running calls of flushReplay

	directory sync.Mutex // held while a check or a task uses the new data directory
	clean     bool       // there is none; guarded by directory

	// Only Run uses these.
	linkSetGone bool
	admittedAt  time.Time // when this process last saw an upgrade reject clients, or else its start

	mu         sync.Mutex
	tracker    change.UpgradeTracker
	conversion *conversion.Conversion // of the last upgrade that this agent began
	undrain    func()                 // lets the proxies send transactions again
	cancelTask context.CancelFunc
}

// Parts are the other parts of the agent that an upgrade uses.
type Parts struct {
	Status  *status.Reporter
	Backups *backup.Service // nil on a witness
	Proxies *proxyhub.Hub
	Imports *pgimport.Runner

	Config          func() *config.Node // as last reloaded
	HasDamagedPages func(cluster.NodeID) bool
	FlushArchive    func(context.Context, api.Status) // adds a last commit to the archive
}

// New returns an Upgrader. Run starts it.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, inst *instance.Instance, parts Parts) *Upgrader {
	return &Upgrader{proc: p, obs: obs, store: state, client: client, inst: inst, parts: parts,
		tracker: change.UpgradeTracker{Silence: silenceLimit, Overdue: overdueLimit}}
}

// Flushing reports whether this standby is running a restartpoint for an upgrade.
func (u *Upgrader) Flushing() bool { return u.flushes.Load() > 0 }

// Run advances an upgrade while there is one, and otherwise removes what the last one has left. It
// returns when ctx ends.
func (u *Upgrader) Run(ctx context.Context) {
	for pause := stepInterval; pulse.Sleep(ctx, pause); {
		v := u.obs.Latest()
		u.mu.Lock()
		tracking := !u.tracker.Idle()
		u.mu.Unlock()
		pause = time.Second
		if v.ClusterState.Upgrade.Active() || tracking {
			pause = stepInterval
			u.step(ctx)
		} else if v.Known {
			u.discardLeftover(ctx)
		}
		if v.Known {
			u.discardLinkSet(ctx, v.ClusterState)
		}
	}
}

// facts asks every member for its state.
func (u *Upgrader) facts(ctx context.Context) change.UpgradeFacts {
	f := change.UpgradeFacts{Self: u.proc.Self, Now: time.Now(), Open: u.obs.Latest().AcceptsWrites()}
	f.OffersLinks = u.inst != nil && u.inst.OffersLinks()
	_, answers, _ := u.parts.Status.AskAll(ctx)
	for _, l := range answers {
		if l != nil && l.Known {
			_, cannotLead := l.Alarms[alarm.CannotLead]
			f.Members = append(f.Members, change.UpgradeMember{Node: l.Node, Version: l.ClusterState.Version, Busy: l.Busy, Failing: l.Failed != nil || cannotLead,
				Cloning: l.Copying != nil, Flushing: l.Flushing, Postgres: l.Postgres})
		}
	}
	return f
}

// step writes the next phase, if there is one.
func (u *Upgrader) step(ctx context.Context) {
	f := u.facts(ctx)
	var before cluster.ClusterState
	r, err := u.store.TryUpdate(ctx, func(r *cluster.ClusterState) error {
		before, *r = *r, r.Clone()
		u.mu.Lock()
		defer u.mu.Unlock()
		return process.RunSteps(ctx, u.tracker.Advance(r, f), func(ctx context.Context, step change.Step) error { return u.do(ctx, step, before.Upgrade) })
	})
	if _, unknown := errors.AsType[change.UnknownStepError](err); unknown {
		u.proc.Cancel(err)
	}
	if err != nil {
		return
	}
	if r.Upgrade.Phase != before.Upgrade.Phase {
		u.proc.Log.Info("major upgrade", "phase", r.Upgrade.Phase, "reason", r.Upgrade.Reason)
	}
	if r.Version != before.Version {
		u.proc.Tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	}
}

// do executes one step in the phase of the upgrade of. The caller holds u.mu.
func (u *Upgrader) do(ctx context.Context, step change.Step, of cluster.Upgrade) error {
	switch conversion := u.conversion; step {
	case change.CancelTask:
		u.cancelTask()
	case change.ResumeProxies:
		u.undrain()
	case change.Convert:
		u.startTask(ctx, of, func(ctx context.Context) (*change.Converted, error) { return u.convert(ctx, conversion, of.Timeline) })
	case change.FlushReplay:
		u.startTask(ctx, of, func(ctx context.Context) (*change.Converted, error) { u.flushReplay(ctx); return nil, nil })
	case change.Analyze:
		u.startTask(ctx, of, func(ctx context.Context) (*change.Converted, error) { return nil, u.analyze(ctx) })
	default:
		return change.UnknownStepError{Step: step}
	}
	return nil
}

// startTask runs task in the background, and gives its result to the tracker. The caller holds u.mu.
func (u *Upgrader) startTask(ctx context.Context, of cluster.Upgrade, task func(context.Context) (*change.Converted, error)) {
	ctx, cancel := context.WithCancel(ctx)
	u.cancelTask = cancel
	u.proc.Work.Go(func() {
		defer cancel()
		converted, err := task(ctx)
		result := change.TaskResult{Of: of, Converted: converted, Open: u.obs.Latest().AcceptsWrites()}
		if err != nil {
			result.Failure = err.Error()
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		u.tracker.TaskEnded(result)
	})
}

func (u *Upgrader) convert(ctx context.Context, c *conversion.Conversion, t cluster.Timeline) (*change.Converted, error) {
	u.directory.Lock()
	defer u.directory.Unlock()
	if u.parts.Backups.Status().URL != "" {
		err := backup.Drain(ctx, drainTimeout, func(q backup.Request) (backup.Response, error) { return u.parts.Backups.Serve(ctx, q), nil })
		if err != nil {
			return nil, fmt.Errorf("the old archive is incomplete: %w", err)
		}
	}
	out, err := c.Run(ctx, t)
	if err != nil {
		return nil, errors.New(strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return new(change.Converted(out)), nil
}

// analyze tries again while Postgres is unavailable.
func (u *Upgrader) analyze(ctx context.Context) (tables error) {
	err := wait.Retry(ctx, 10*time.Second, time.Second, func() error {
		err := u.inst.Analyze(ctx)
		if _, final := errors.AsType[*pgupgrade.TablesError](err); final {
			tables, err = err, nil
		}
		return err
	})
	return cmp.Or(err, tables)
}

// discardLeftover deletes the data directory that an upgrade or its rollback has left unused.
func (u *Upgrader) discardLeftover(ctx context.Context) {
	if u.inst == nil || !u.directory.TryLock() {
		return
	}
	defer u.directory.Unlock()
	if !u.clean {
		err := u.discard(ctx)
		u.clean = err == nil
		if err != nil {
			u.proc.Log.Debug("cannot remove the leftover of an upgrade", "error", err)
		}
	}
}

// discard deletes the converted data directory, unless the cluster state still needs it. The caller holds u.directory.
func (u *Upgrader) discard(ctx context.Context) error {
	converted, found := u.inst.Conversion()
	if !found {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, u.store.Timeout)
	defer cancel()
	v, err := u.store.ReadValue(ctx)
	c, written, unreadable := store.Decode(v)
	if err = cmp.Or(err, unreadable); err != nil {
		return err
	}
	if !written || !change.MayDiscardConversion(c.State, converted) {
		return errors.New(cluster.UpgradeInProgress)
	}
	return u.inst.DiscardConversion()
}

// abort asks for a rollback, and waits until it has begun.
func (u *Upgrader) abort(ctx context.Context) error {
	state := func() cluster.Upgrade { return u.obs.Latest().ClusterState.Upgrade }
	if !state().RejectsClients() {
		return errors.New("no upgrade can be rolled back: none is in progress, or the new version has admitted clients")
	}
	observe.WaitFor(ctx, 20*time.Second, func() bool {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.tracker.Abort(state())
		return !state().RejectsClients()
	})
	u.mu.Lock()
	defer u.mu.Unlock()
	u.tracker.WithdrawAbort()
	if state().Phase == cluster.UpgradeRollingBack {
		return errors.New("the rollback has begun, and waits for the standby with the old data: see `holdfast status`")
	}
	if state().Phase != cluster.UpgradeRolledBack {
		return fmt.Errorf("the upgrade is in phase %s and was not rolled back: that needs a Raft majority and a standby with the old data; see `holdfast status`", state().Phase)
	}
	return nil
}

// Serve answers api.PathUpgrade.
func (u *Upgrader) Serve(ctx context.Context, q api.UpgradeRequest) (out api.UpgradeReply) {
	var err error
	switch primary := u.obs.Latest().ClusterState.Primary.Node; {
	case q.Op == api.UpgradeAbort:
		err = u.abort(ctx)
	case q.Op == api.UpgradeCheckMember && u.inst != nil:
		out.Members = []api.UpgradeMember{u.checkStandby(ctx, q.Bin)}
	case q.Op == api.UpgradeFlushMember:
		u.flushReplay(ctx)
	case q.Op != api.UpgradeCheck && q.Op != api.UpgradeStart:
		err = fmt.Errorf("%s does not support %q: upgrade holdfast there", u.proc.Self, q.Op)
	case primary == u.proc.Self:
		out, err = u.checkAndBegin(ctx, q)
	case q.Forwarded || primary == "":
		err = errors.New("the cluster has no primary: see `holdfast status`")
	default:
		q.Forwarded = true
		if err = u.client.Post(ctx, primary, api.PathUpgrade, q, &out); err != nil {
			out.Unknown, err = true, fmt.Errorf("the primary %s is unreachable (%s)", primary, api.ShortError(err))
		}
	}
	if err != nil {
		out.Error = err.Error()
	}
	return out
}
