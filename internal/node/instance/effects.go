package instance

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Begin starts an effect and reports whether it concerns the instance. It returns at once and
// touches no disk. An effect with an ID is answered once through tell, from any goroutine.
// RejectClients and an immediate StopPostgres bypass the queue: they need no disk and are always
// safe.
func (i *Instance) Begin(e cluster.Effect, tell func(cluster.Event)) bool {
	var t worker.Task
	switch x := e.(type) {
	case cluster.RejectClients:
		i.access.CloseAndDisconnect()
		return true
	case cluster.StopPostgres:
		t = i.stopPostgres(x, i.work.Stop())
	case cluster.SaveDurable:
		t = i.saveDurable(x)
	case cluster.AllowClients:
		t = i.openAccess()
	case cluster.SetSSN:
		t = i.syncRep.SetSSN(x, tell)
	case cluster.SampleLSN:
		t = i.syncRep.SampleLSN(x.ID)
	case cluster.Canary:
		t = i.syncRep.CanaryTask(x.ID)
	case cluster.WriteRow:
		i.acceptTimeline()
		t = i.syncRep.WriteEpochRow(x)
	case cluster.StartPrimary:
		t = i.startPrimary(x.ID)
	case cluster.Shutdown:
		t = i.shutdown(x)
	case cluster.EnsureSlot:
		t = i.slots.Ensure(x)
	case cluster.EndSenders:
		t = i.syncRep.TerminateSenders(x)
	case cluster.Archive: // the backup package follows the agent's state instead
		return true
	case cluster.UnlinkCredential, cluster.StopReceivers, cluster.InspectWAL, cluster.Promote, cluster.Follow,
		cluster.Rewind, cluster.Reclone, cluster.FetchWAL, cluster.ReplayArchive:
		t = i.standbyTask(e)
	default:
		return false
	}
	t.Tell, t.Order = tell, i.order
	i.work.Add(t)
	i.env.PollNow()
	return true
}

// standbyTask returns the task for an effect on a standby.
func (i *Instance) standbyTask(e cluster.Effect) worker.Task {
	switch x := e.(type) {
	case cluster.UnlinkCredential:
		i.follower.Fence.Raise(i.env.Lifetime)
		return worker.Task{ID: x.ID, Files: i.follower.UnlinkCredential}
	case cluster.StopReceivers:
		i.follower.Fence.Raise(i.env.Lifetime)
		return worker.Task{ID: x.ID, Files: func(context.Context) error { return i.config.ClearUpstream() }, Rest: i.follower.StopReceivers}
	case cluster.InspectWAL:
		return worker.Task{ID: x.ID, Rest: i.monitor.InspectWAL}
	case cluster.Promote:
		return i.promote(x)
	case cluster.Follow:
		return i.follow(x)
	case cluster.Rewind:
		return i.rewind(x)
	case cluster.Reclone:
		return i.reclone(x)
	case cluster.FetchWAL:
		return i.fetchWAL(x)
	case cluster.ReplayArchive:
		return i.replayArchive(x)
	}
	return worker.Task{}
}

// saveDurable writes the durable configuration, if the data directory is this agent's.
func (i *Instance) saveDurable(x cluster.SaveDurable) worker.Task {
	return worker.Task{Files: func(context.Context) error {
		i.config.SetDurableSSN(x.SSN)
		if !fileops.Exists(filepath.Join(i.cfg.DataDir, "PG_VERSION")) || i.data.CurrentIncarnation() == 0 || datadir.IncarnationIn(i.cfg.DataDir) != i.data.CurrentIncarnation() || i.data.HasOtherMajor() {
			return nil // missing or unmanaged; a new directory gets the configuration when it is created
		}
		if err := i.settings.ReloadConfig(); err != nil { // also updates a server left by the previous agent
			i.env.Log.Error("cannot write Postgres configuration", "error", err)
		}
		return nil
	}}
}

// openAccess admits clients to a primary, once commits are known to wait for standbys.
func (i *Instance) openAccess() worker.Task {
	seq := i.access.Ticket()
	return worker.Task{Files: func(context.Context) error {
		if i.syncRep.VerifyIfNeeded() {
			return nil // the core retries
		}
		if err := i.access.Open(pgconf.AccessOpen, seq); err != nil {
			i.env.Log.Error("cannot open client access", "error", err)
		}
		return nil
	}}
}

// startPrimary starts Postgres as a primary with client access closed.
func (i *Instance) startPrimary(id uint64) worker.Task {
	return worker.Task{ID: id, Long: true,
		Files: i.lifecycle.PreparePrimary,
		Rest: func(ctx context.Context) cluster.Done {
			err := i.lifecycle.StartPrimary(ctx)
			return i.doneWithPoll(ctx, err)
		}}
}

// stopPostgres stops Postgres and waits for the cancelled tasks of generation old. An
// immediate stop sends SIGQUIT before it is queued.
func (i *Instance) stopPostgres(x cluster.StopPostgres, old *worker.Generation) worker.Task {
	if x.Immediate {
		i.postmaster.Quit()
	}
	return worker.Task{ID: x.ID, Rest: func(ctx context.Context) cluster.Done {
		i.upstream.Dismiss()
		err := i.postmaster.Stop(ctx, x, old)
		return i.doneWithPoll(ctx, err)
	}}
}

// shutdown stops Postgres cleanly within x.Within. A stop cannot be taken back, so the server
// may still exit after a timeout was reported.
func (i *Instance) shutdown(x cluster.Shutdown) worker.Task {
	return worker.Task{ID: x.ID, Rest: func(ctx context.Context) cluster.Done {
		took := worker.NewStopwatch()
		end, err := i.lifecycle.CleanShutdown(ctx, x.Within, took)
		d := i.doneWithPoll(ctx, err)
		took.Lap("poll")
		i.env.Log.Info("shutdown timings", took.Args()...)
		d.LSN = end
		return d
	}}
}

// follow starts streaming from x.Upstream, unless the node is fenced first.
func (i *Instance) follow(x cluster.Follow) worker.Task {
	p := i.follower.Fence.Token(i.env.Lifetime)
	return worker.Task{ID: x.ID, Long: true, Rest: func(ctx context.Context) cluster.Done {
		ctx, end := p.Join(ctx)
		defer end()
		err := i.rebuilder.KeepLostCommits(ctx, x.Upstream.Node)
		if err == nil {
			err = i.follower.Follow(ctx, p, x)
		}
		i.env.PollNow()
		return doneWith(err, i.monitor.PollOnSpare(ctx))
	}}
}

// promote promotes the standby to x.Timeline at exactly x.Fork, or fails.
func (i *Instance) promote(x cluster.Promote) worker.Task {
	return worker.Task{ID: x.ID, Long: true,
		Files: func(ctx context.Context) error {
			if err := i.config.ClearUpstream(); err != nil {
				return err
			}
			i.access.CloseAndDisconnect()
			return nil
		},
		Rest: func(ctx context.Context) cluster.Done {
			w := i.sessions.Acquire(ctx) // reuse one connection: each new one costs milliseconds
			defer i.sessions.Release(w)
			h, err := i.promoter.Promote(ctx, w, x.Timeline, x.Fork)
			if err != nil {
				return i.doneWithPoll(ctx, err)
			}
			seen := i.observed.RecordPromotion(i.postmaster.Current(), h, x.Fork)
			i.promotions.Accept(seen.Incarnation, x.Timeline)
			i.env.PollNow()
			i.syncRep.VerifyIfNeeded()
			i.promoter.CheckpointForRewind()
			return cluster.Done{OK: true, Postgres: &seen}
		}}
}

// acceptTimeline records that the observed timeline is the elected primary's own.
func (i *Instance) acceptTimeline() {
	if v, _ := i.observed.Last(); len(v.History) > 0 {
		i.promotions.Accept(v.Incarnation, v.History[len(v.History)-1].Timeline)
	}
}

// fetchWAL appends WAL up to x.Until.
func (i *Instance) fetchWAL(x cluster.FetchWAL) worker.Task {
	p := i.follower.Fence.Token(i.env.Lifetime)
	return worker.Task{ID: x.ID, Long: true, Rest: func(ctx context.Context) cluster.Done {
		ctx, end := p.Join(ctx)
		defer end()
		if err := i.follower.Fetch(ctx, x); err != nil {
			return i.doneWithPoll(ctx, err)
		}
		i.env.PollNow()
		return i.monitor.InspectWAL(ctx) // a poll may give up on its scan and report the old end
	}}
}

// replayArchive appends the archived WAL that continues the local WAL. The caller inspects the result.
func (i *Instance) replayArchive(x cluster.ReplayArchive) worker.Task {
	p := i.follower.Fence.Token(i.env.Lifetime)
	return worker.Task{ID: x.ID, Long: true, Rest: func(ctx context.Context) cluster.Done {
		local := i.monitor.InspectWAL(ctx)
		if !local.OK {
			return local
		}
		c := change.Candidate{Postgres: *local.Postgres, Chain: x.Chain, Survivor: x.Survivor}
		if err := i.follower.ReplayArchive(ctx, p, i.replayer, c); err != nil {
			return cluster.Done{Why: err.Error()}
		}
		return cluster.Done{OK: true}
	}}
}

// rewind makes the directory one that can follow x.Upstream.
func (i *Instance) rewind(x cluster.Rewind) worker.Task {
	return i.rebuildTask(x.ID, func(ctx context.Context) error {
		if err := i.rebuilder.KeepLostCommits(ctx, x.Upstream.Node); err != nil {
			return err
		}
		return i.rebuilder.Rewind(ctx, x)
	})
}

// reclone replaces the data directory; see change.PlanRebuild.
func (i *Instance) reclone(x cluster.Reclone) worker.Task {
	return i.rebuildTask(x.ID, func(ctx context.Context) error {
		if err := i.rebuilder.KeepLostCommits(ctx, x.Upstream.Node); err != nil && !errors.Is(err, rebuild.ErrSetAside) {
			return err
		}
		return i.rebuilder.Reclone(ctx, x)
	})
}

// rebuildTask wraps a rewind or clone. The core retries a failure at once, so Config.Remade
// may block to back off.
func (i *Instance) rebuildTask(id uint64, do func(context.Context) error) worker.Task {
	return worker.Task{ID: id, Long: true, Rest: func(ctx context.Context) cluster.Done {
		began := time.Now()
		err := do(ctx)
		if i.cfg.Remade != nil && ctx.Err() == nil {
			i.cfg.Remade(ctx, id, time.Since(began), err)
		}
		i.data.Status.AwaitFresh(ctx)
		if err == nil {
			i.awaitWALScan(ctx)
		}
		return i.doneWithPoll(ctx, err)
	}}
}

// awaitWALScan waits until a poll describes the WAL of a new data directory. A poll that times out
// repeats what an earlier one saw, which may be the need for this rebuild.
func (i *Instance) awaitWALScan(ctx context.Context) {
	_ = wait.Until(ctx, datadir.DiskWait, func() bool { return i.postmaster.Current() != nil || !i.monitor.Poll(ctx).AtLeast })
}

// doneWithPoll returns an outcome with a fresh observation.
func (i *Instance) doneWithPoll(ctx context.Context, err error) cluster.Done {
	i.env.PollNow()
	return doneWith(err, i.monitor.Poll(ctx))
}

func doneWith(err error, seen cluster.Postgres) cluster.Done {
	d := cluster.Done{OK: err == nil, Postgres: &seen}
	if err != nil {
		d.Why = err.Error()
	}
	return d
}
