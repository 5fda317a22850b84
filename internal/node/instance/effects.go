package instance

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Begin starts an effect and reports whether it concerns the instance. It returns at once and
// touches no disk. An effect with an ID is answered once through tell, from any goroutine.
// RejectClients and an immediate StopPostgres bypass the queue: they need no disk and are always
// safe.
func (i *Instance) Begin(e cluster.Effect, tell func(cluster.Event)) bool {
	var t task
	switch x := e.(type) {
	case cluster.RejectClients:
		i.access.closeAndDisconnect()
		return true
	case cluster.StopPostgres:
		t = i.stopPostgres(x, i.work.stop())
	case cluster.SaveDurable:
		t = i.saveDurable(x)
	case cluster.AllowClients:
		t = i.openAccess()
	case cluster.SetSSN:
		t = i.syncRep.setSSN(x, tell)
	case cluster.SampleLSN:
		t = i.syncRep.sampleLSN(x.ID)
	case cluster.Canary:
		t = i.syncRep.canaryTask(x.ID)
	case cluster.WriteRow:
		i.acceptTimeline()
		t = i.syncRep.writeEpochRow(x)
	case cluster.StartPrimary:
		t = i.startPrimary(x.ID)
	case cluster.Shutdown:
		t = i.shutdown(x)
	case cluster.EnsureSlot:
		t = i.slots.ensure(x)
	case cluster.EndSenders:
		t = i.syncRep.terminateSenders(x)
	case cluster.Archive: // the backup package follows the agent's state instead
		return true
	case cluster.UnlinkCredential, cluster.StopReceivers, cluster.InspectWAL, cluster.Promote, cluster.Follow,
		cluster.Rewind, cluster.Reclone, cluster.FetchWAL:
		t = i.standbyTask(e)
	default:
		return false
	}
	t.tell, t.order = tell, i.order
	i.work.add(t)
	i.pollNow()
	return true
}

// standbyTask returns the task for an effect on a standby.
func (i *Instance) standbyTask(e cluster.Effect) task {
	switch x := e.(type) {
	case cluster.UnlinkCredential:
		i.follower.fence.raise(i.ctx)
		return task{id: x.ID, files: i.follower.unlinkCredential}
	case cluster.StopReceivers:
		i.follower.fence.raise(i.ctx)
		return task{id: x.ID, files: func(context.Context) error { return i.config.clearUpstream() }, rest: i.follower.stopReceivers}
	case cluster.InspectWAL:
		return task{id: x.ID, rest: i.monitor.inspectWAL}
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
	}
	return task{}
}

// saveDurable writes the durable configuration, if the data directory is this agent's.
func (i *Instance) saveDurable(x cluster.SaveDurable) task {
	return task{files: func(context.Context) error {
		i.config.setDurableSSN(x.SSN)
		if !exists(filepath.Join(i.cfg.DataDir, "PG_VERSION")) || i.data.currentIncarnation() == 0 || directoryIncarnation(i.cfg.DataDir) != i.data.currentIncarnation() || i.data.hasOtherMajor() {
			return nil // missing or unmanaged; a new directory gets the configuration when it is created
		}
		if err := i.settings.reloadConfig(); err != nil { // also updates a server left by the previous agent
			i.log.Error("cannot write Postgres configuration", "error", err)
		}
		return nil
	}}
}

// openAccess admits clients to a primary, once commits are known to wait for standbys.
func (i *Instance) openAccess() task {
	seq := i.access.ticket()
	return task{files: func(context.Context) error {
		if i.syncRep.verifyIfNeeded() {
			return nil // the core retries
		}
		if err := i.access.open(accessOpen, seq); err != nil {
			i.log.Error("cannot open client access", "error", err)
		}
		return nil
	}}
}

// startPrimary starts Postgres as a primary with client access closed.
func (i *Instance) startPrimary(id uint64) task {
	return task{id: id, long: true,
		files: i.lifecycle.preparePrimary,
		rest: func(ctx context.Context) cluster.Done {
			err := i.lifecycle.startPrimary(ctx)
			return i.doneWithPoll(ctx, err)
		}}
}

// stopPostgres stops Postgres and waits for the cancelled tasks of generation old. An
// immediate stop sends SIGQUIT before it is queued.
func (i *Instance) stopPostgres(x cluster.StopPostgres, old *generation) task {
	if x.Immediate {
		i.postmaster.quit()
	}
	return task{id: x.ID, rest: func(ctx context.Context) cluster.Done {
		i.upstream.dismiss()
		err := i.postmaster.stop(ctx, x, old)
		return i.doneWithPoll(ctx, err)
	}}
}

// shutdown stops Postgres cleanly within x.Within. A stop cannot be taken back, so the server
// may still exit after a timeout was reported.
func (i *Instance) shutdown(x cluster.Shutdown) task {
	return task{id: x.ID, rest: func(ctx context.Context) cluster.Done {
		took := newStopwatch()
		end, err := i.lifecycle.cleanShutdown(ctx, x.Within, took)
		d := i.doneWithPoll(ctx, err)
		took.lap("poll")
		i.log.Info("shutdown timings", took.args()...)
		d.LSN = end
		return d
	}}
}

// follow starts streaming from x.Upstream, unless the node is fenced first.
func (i *Instance) follow(x cluster.Follow) task {
	p := i.follower.fence.token(i.ctx)
	return task{id: x.ID, long: true, rest: func(ctx context.Context) cluster.Done {
		ctx, end := p.join(ctx)
		defer end()
		err := i.rebuilder.keepLostCommits(ctx, x.Upstream.Node)
		if err == nil {
			err = i.follower.follow(ctx, p, x)
		}
		i.pollNow()
		return doneWith(err, i.monitor.pollOnSpare(ctx))
	}}
}

// promote promotes the standby to x.Timeline at exactly x.Fork, or fails.
func (i *Instance) promote(x cluster.Promote) task {
	return task{id: x.ID, long: true,
		files: func(ctx context.Context) error {
			if err := i.config.clearUpstream(); err != nil {
				return err
			}
			i.access.closeAndDisconnect()
			return nil
		},
		rest: func(ctx context.Context) cluster.Done {
			w := i.sessions.acquire(ctx) // reuse one connection: each new one costs milliseconds
			defer i.sessions.release(w)
			h, err := i.promoter.promote(ctx, w, x.Timeline, x.Fork)
			if err != nil {
				return i.doneWithPoll(ctx, err)
			}
			seen := i.observed.recordPromotion(i.postmaster.current(), h, x.Fork)
			i.promotions.accept(seen.Incarnation, x.Timeline)
			i.pollNow()
			i.syncRep.verifyIfNeeded()
			i.promoter.checkpointForRewind()
			return cluster.Done{OK: true, Postgres: &seen}
		}}
}

// acceptTimeline records that the observed timeline is the elected primary's own.
func (i *Instance) acceptTimeline() {
	if v, _ := i.observed.last(); len(v.History) > 0 {
		i.promotions.accept(v.Incarnation, v.History[len(v.History)-1].Timeline)
	}
}

// fetchWAL appends WAL up to x.Until.
func (i *Instance) fetchWAL(x cluster.FetchWAL) task {
	p := i.follower.fence.token(i.ctx)
	return task{id: x.ID, long: true, rest: func(ctx context.Context) cluster.Done {
		ctx, end := p.join(ctx)
		defer end()
		if err := i.follower.fetch(ctx, x); err != nil {
			return i.doneWithPoll(ctx, err)
		}
		i.pollNow()
		return i.monitor.inspectWAL(ctx) // a poll may give up on its scan and report the old end
	}}
}

// rewind makes the directory one that can follow x.Upstream.
func (i *Instance) rewind(x cluster.Rewind) task {
	return i.rebuildTask(x.ID, func(ctx context.Context) error {
		if err := i.rebuilder.keepLostCommits(ctx, x.Upstream.Node); err != nil {
			return err
		}
		return i.rebuilder.rewindTo(ctx, x.Upstream.Node)
	})
}

// reclone makes a new directory from a base backup. The old one stays where it is
// until the new one is complete beside it, as long as there is space for both.
func (i *Instance) reclone(x cluster.Reclone) task {
	return i.rebuildTask(x.ID, func(ctx context.Context) error {
		if err := i.rebuilder.keepLostCommits(ctx, x.Upstream.Node); err != nil && !errors.Is(err, errSetAside) {
			return err
		}
		if linked, err := i.rebuilder.linkFrom(ctx, x.Upstream); linked || err != nil {
			return err
		}
		return i.rebuilder.cloneFrom(ctx, x.Upstream.Node, x.From().Node)
	})
}

// rebuildTask wraps a rewind or clone. The core retries a failure at once, so Config.Remade
// may block to back off.
func (i *Instance) rebuildTask(id uint64, do func(context.Context) error) task {
	return task{id: id, long: true, rest: func(ctx context.Context) cluster.Done {
		began := time.Now()
		err := do(ctx)
		if i.cfg.Remade != nil && ctx.Err() == nil {
			i.cfg.Remade(ctx, id, time.Since(began), err)
		}
		i.data.status.awaitFresh(ctx)
		return i.doneWithPoll(ctx, err)
	}}
}

// doneWithPoll returns an outcome with a fresh observation.
func (i *Instance) doneWithPoll(ctx context.Context, err error) cluster.Done {
	i.pollNow()
	return doneWith(err, i.monitor.poll(ctx))
}

func doneWith(err error, seen cluster.Postgres) cluster.Done {
	d := cluster.Done{OK: err == nil, Postgres: &seen}
	if err != nil {
		d.Why = err.Error()
	}
	return d
}
