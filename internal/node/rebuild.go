package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// rebuilds answers the Postgres manager's questions during a rewind or clone.
type rebuilds struct {
	*process.Process
	obs   *observe.Observations
	pages *pageLink
}

// done records the result. It waits after a failure, because the core retries at once.
func (r *rebuilds) done(ctx context.Context, id uint64, took time.Duration, err error) {
	r.obs.RecordRebuild(id, took, err)
	if err == nil {
		return
	}
	wait.Sleep(ctx, 4*r.Timing.Retry)
}

// copies reports what the heartbeats say about the other members' data.
func (r *rebuilds) copies() change.Copies {
	c := change.Copies{Self: r.Self, State: r.obs.Latest().ClusterState}
	primary := r.obs.LastHeartbeat(c.State.Primary.Node)
	c.PrimaryDamaged, c.PrimaryOpen = primary.Pages.Damage != "", primary.Leading && primary.Healthy
	for _, n := range c.State.Nodes {
		hb := r.obs.LastHeartbeat(n.ID)
		if time.Since(hb.At) >= 2*r.Timing.Suspect {
			continue
		}
		if hb.Pages.Damage == "" {
			c.Sound = append(c.Sound, hb.Member)
		}
		if n.ID != c.State.Primary.Node && isServing(hb.Heartbeat) {
			c.StandbyStreams = true
		}
	}
	return c
}

// checkSource runs the page check of `holdfast reinit` before an automatic rebuild.
func (r *rebuilds) checkSource(ctx context.Context, source cluster.NodeID) error {
	r.Log.Info("checking the source's pages before the rebuild", "source", source)
	damaged, err := r.checkPages(ctx, source)
	result := change.CheckedSource{Primary: source == r.obs.Latest().ClusterState.Primary.Node, Complete: err == nil, Damaged: damaged}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case result.Usable() && err != nil:
		r.Log.Warn("the source's pages were not checked", "source", source, "error", err)
	case !result.Usable() && damaged:
		return fmt.Errorf("%s has damaged pages, so it is not copied: see `holdfast pages status`", source)
	case !result.Usable():
		return fmt.Errorf("check the pages of %s: %w", source, err)
	}
	return nil
}

const (
	checkPollInterval = 500 * time.Millisecond
	// checkStalledAfter is how long a rebuild waits for a check that cannot go on.
	checkStalledAfter = 30 * time.Second
)

// checkPages starts a check on a member, and waits until it is complete or has stalled.
func (r *rebuilds) checkPages(ctx context.Context, node cluster.NodeID) (damaged bool, err error) {
	started := r.pages.serveAdmin(ctx, pagecheck.Request{Op: pagecheck.OpStart, Node: node, Rate: change.SourceCheckRate, After: r.checkpointAll(ctx)})
	if started.Error != "" {
		return false, errors.New(started.Error)
	}
	for workingAt := time.Now(); wait.Sleep(ctx, checkPollInterval); {
		why := "its agent is unreachable"
		_, answers, _ := r.pages.askAll(ctx)
		if i := slices.IndexFunc(answers, func(l *api.Local) bool { return l != nil && l.Node == node && l.Pages != nil }); i >= 0 {
			status := answers[i].Pages
			damaged = status.Damaged()
			if status.Checks >= started.Check {
				return damaged, nil
			}
			why = cmp.Or(status.Error, "the check has stopped")
			if status.Running && status.Error == "" {
				workingAt = time.Now()
			}
		}
		if time.Since(workingAt) > checkStalledAfter {
			return damaged, errors.New(why)
		}
	}
	return damaged, context.Cause(ctx)
}

// checkpointAll has the primary and then each streaming standby write its pages, so that they can be
// compared. It returns the end of their WAL. Whatever fails here shows in the check.
func (r *rebuilds) checkpointAll(ctx context.Context) (end cluster.LSN) {
	state := r.obs.Latest().ClusterState
	nodes := []cluster.NodeID{state.Primary.Node}
	for _, n := range state.Nodes {
		if n.ID != state.Primary.Node && isServing(r.obs.LastHeartbeat(n.ID).Heartbeat) {
			nodes = append(nodes, n.ID)
		}
	}
	for _, node := range nodes {
		end = max(end, r.pages.serveAdmin(ctx, pagecheck.Request{Op: pagecheck.OpCheckpoint, Node: node, After: end}).After)
	}
	return end
}
