package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	upgradeStepEvery = 100 * time.Millisecond
	// upgradeSilence is how long the primary may be unreachable before the others roll back.
	upgradeSilence = 15 * time.Second
	upgradeOverdue = time.Minute
	// upgradeDrain is how long the old archive gets for the last commit.
	upgradeDrain = 15 * time.Second
)

// upgrader carries out a major upgrade. Every agent runs one, so that the upgrade ends without
// the command and without the primary.
type upgrader struct {
	*process
	obs     *observations
	store   *stateStore
	client  *transport.Client
	status  *reporter
	inst    *instance.Instance // nil on a witness
	archive *archiveLink
	proxies *proxyLink
	imports *pgimport.Runner
	reload  *reloader

	directory sync.Mutex // held while a check or a task uses the new data directory
	clean     bool       // there is none; guarded by directory

	mu  sync.Mutex
	job upgradeJob
}

// upgradeJob is this agent's part in the present upgrade.
type upgradeJob struct {
	conversion *instance.Conversion // if this agent began the upgrade
	undrain    func()               // lets the proxies send transactions again
	phase      upgradePhase
}

// upgradePhase is forgotten when the phase changes.
type upgradePhase struct {
	since            uint64
	began, primaryAt time.Time
	cancel           context.CancelFunc // of the task, once it has started
	converted        *change.Converted
	analyzed         bool
	failure          string
}

func (u *upgrader) run(ctx context.Context) {
	for pause := upgradeStepEvery; wait.Sleep(ctx, pause); {
		v := u.obs.now()
		u.mu.Lock()
		tracking := u.job.phase.since != 0 || u.job.conversion != nil
		u.mu.Unlock()
		if pause = time.Second; v.ClusterState.Upgrade.Active() || tracking {
			pause = upgradeStepEvery
			u.step(ctx)
		} else if v.Known {
			u.discardLeftover(ctx)
		}
	}
}

// step collects the facts and writes the next phase, if there is one.
func (u *upgrader) step(ctx context.Context) {
	f := change.UpgradeFacts{Self: u.self, Now: time.Now()}
	_, answers, _ := u.status.askAll(ctx)
	for _, l := range answers {
		if l != nil && l.Known {
			_, cannotLead := l.Alarms[cluster.AlarmCannotLead.String()]
			f.Members = append(f.Members, change.UpgradeMember{Node: l.Node, Version: l.ClusterState.Version, Busy: l.Busy, Failing: l.Failed != nil || cannotLead, Postgres: l.Postgres})
		}
	}
	var before cluster.ClusterState
	var task change.UpgradeTask
	r, err := u.store.tryUpdate(ctx, func(r *cluster.ClusterState) error {
		before, *r = *r, r.Clone()
		task = change.AdvanceUpgrade(r, u.track(*r, f))
		return nil
	})
	if err != nil {
		return
	}
	if r.Upgrade.Phase != before.Upgrade.Phase {
		u.log.Info("major upgrade", "phase", r.Upgrade.Phase, "reason", r.Upgrade.Reason)
	}
	if r.Version != before.Version {
		u.tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	}
	u.start(ctx, task, before.Upgrade)
}

// track brings the job up to date with r, and completes the facts from it.
func (u *upgrader) track(r cluster.ClusterState, f change.UpgradeFacts) change.UpgradeFacts {
	u.mu.Lock()
	defer u.mu.Unlock()
	j, p := &u.job, &u.job.phase
	if p.since != r.Upgrade.Since {
		if p.cancel != nil {
			p.cancel()
		}
		*p = upgradePhase{since: r.Upgrade.Since, began: f.Now, primaryAt: f.Now}
	}
	if r.Upgrade.Phase != cluster.UpgradeStopping && j.undrain != nil {
		j.undrain()
	}
	if !r.Upgrade.Active() {
		*j = upgradeJob{}
	}
	for _, m := range f.Members {
		if m.Node == r.Primary.Node {
			p.primaryAt = f.Now
		}
	}
	f.Prepared, f.Converted, f.Analyzed, f.Failure = j.conversion != nil, p.converted, p.analyzed, p.failure
	f.PrimarySilent, f.Overdue = f.Now.Sub(p.primaryAt) > upgradeSilence, f.Now.Sub(p.began) > upgradeOverdue
	f.Restarted = f.Now.Sub(p.began) > upgradeSilence
	return f
}

// start runs a phase's task once, in the background.
func (u *upgrader) start(ctx context.Context, task change.UpgradeTask, of cluster.Upgrade) {
	u.mu.Lock()
	defer u.mu.Unlock()
	p, conversion := &u.job.phase, u.job.conversion
	if task == change.NoTask || p.since != of.Since || p.cancel != nil || task == change.Analyze && !acceptsWrites(u.obs.now()) {
		return
	}
	ctx, p.cancel = context.WithCancel(ctx)
	u.work.Go(func() {
		var converted *change.Converted
		var err error
		if task == change.Convert {
			converted, err = u.convert(ctx, conversion, of.Timeline)
		} else {
			err = wait.Retry(ctx, 10*time.Second, time.Second, func() error { return u.inst.Analyze(ctx) })
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		switch {
		case p.since != of.Since:
		case err != nil && task == change.Analyze && !acceptsWrites(u.obs.now()):
			p.cancel() // the next primary tries again, which may be this one
			p.cancel = nil
		case err != nil:
			p.analyzed, p.failure = true, err.Error()
		default:
			p.analyzed, p.converted = true, converted
		}
	})
}

func (u *upgrader) convert(ctx context.Context, c *instance.Conversion, t cluster.Timeline) (*change.Converted, error) {
	u.directory.Lock()
	defer u.directory.Unlock()
	if u.archive.archiveStatus().URL != "" {
		err := backup.Drain(ctx, upgradeDrain, func(q backup.Request) (backup.Response, error) { return u.archive.backups.Serve(ctx, q), nil })
		if err != nil {
			return nil, fmt.Errorf("the old archive is incomplete: %w", err)
		}
	}
	out, err := c.Run(ctx, t)
	if err != nil {
		return nil, err
	}
	return new(change.Converted(out)), nil
}

// discardLeftover deletes the data directory that an upgrade or its rollback has left unused.
func (u *upgrader) discardLeftover(ctx context.Context) {
	if u.inst == nil || !u.directory.TryLock() {
		return
	}
	defer u.directory.Unlock()
	if !u.clean {
		err := u.discard(ctx)
		if u.clean = err == nil; err != nil {
			u.log.Debug("cannot remove the leftover of an upgrade", "err", err)
		}
	}
}

// discard requires u.directory.
func (u *upgrader) discard(ctx context.Context) error {
	converted, found := u.inst.Conversion()
	if !found {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, u.store.within)
	defer cancel()
	v, err := u.store.value(ctx)
	c, written, unreadable := unpack(v)
	if err = cmp.Or(err, unreadable); err != nil {
		return err
	}
	if !written || !change.MayDiscardConversion(c.State, converted) {
		return errors.New(cluster.UpgradeInProgress)
	}
	return u.inst.DiscardConversion()
}

// abort asks for a rollback, and waits until it has begun.
func (u *upgrader) abort(ctx context.Context) error {
	state := func() cluster.Upgrade { return u.obs.now().ClusterState.Upgrade }
	if !state().RejectsClients() {
		return errors.New("no upgrade can be rolled back: none is in progress, or the new version has admitted clients")
	}
	pollUntil(ctx, 20*time.Second, func() bool {
		u.mu.Lock()
		defer u.mu.Unlock()
		if state().RejectsClients() && u.job.phase.since == state().Since {
			u.job.phase.failure = "it was aborted"
		}
		return !state().RejectsClients()
	})
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.job.phase.failure = ""; state().Phase != cluster.UpgradeRolledBack {
		return fmt.Errorf("the upgrade is in phase %s and was not rolled back: that needs a Raft majority and a standby with the old data; see `holdfast status`", state().Phase)
	}
	return nil
}

// serve answers api.PathUpgrade.
func (u *upgrader) serve(ctx context.Context, q api.UpgradeRequest) (out api.UpgradeReply) {
	var err error
	switch primary := u.obs.now().ClusterState.Primary.Node; {
	case q.Op == api.UpgradeAbort:
		err = u.abort(ctx)
	case q.Op == api.UpgradeCheckMember && u.inst != nil:
		out.Members = []api.UpgradeMember{u.checkStandby(ctx, q.Bin)}
	case q.Op != api.UpgradeCheck && q.Op != api.UpgradeStart:
		err = fmt.Errorf("%s does not support %q: upgrade holdfast there", u.self, q.Op)
	case primary == u.self:
		out, err = u.checkAndBegin(ctx, q)
	case q.Forwarded || primary == "":
		err = errors.New("the cluster has no primary: see `holdfast status`")
	default:
		q.Forwarded = true
		if err = u.client.Post(ctx, primary, api.PathUpgrade, q, &out); err != nil {
			out.Unknown, err = true, fmt.Errorf("the primary %s is unreachable, or runs an older holdfast (%s)", primary, api.ShortError(err))
		}
	}
	if err != nil {
		out.Error = err.Error()
	}
	return out
}
