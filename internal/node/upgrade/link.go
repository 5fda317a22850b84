package upgrade

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// This file carries the files with which standbys link their data in a major upgrade.

// ServeLinkSet answers 404 if there is none.
func (u *Upgrader) ServeLinkSet(w http.ResponseWriter, r *http.Request) {
	if u.inst == nil {
		http.NotFound(w, r)
		return
	}
	f, err := u.inst.OpenLinkSet()
	switch {
	case errors.Is(err, os.ErrNotExist):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		_, _ = io.Copy(w, f) // the set has its own checksum
		_ = f.Close()
	}
}

// flushReplay prepares a standby for a clean stop. If it fails, the standby may have to clone.
func (u *Upgrader) flushReplay(ctx context.Context) {
	if u.inst == nil || !u.obs.Latest().Postgres.Running {
		return
	}
	u.flushes.Add(1)
	defer u.flushes.Add(-1)
	if err := u.inst.FlushReplay(ctx); err != nil && ctx.Err() == nil {
		u.proc.Log.Warn("cannot run a restartpoint before the upgrade", "error", err)
	}
}

// checkpointAll shortens every member's shutdown, while clients still write.
func (u *Upgrader) checkpointAll(ctx context.Context, members []api.UpgradeMember) {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	_ = u.inst.Checkpoint(ctx)
	var asked sync.WaitGroup
	for _, m := range members[1:] {
		if m.Links {
			asked.Go(func() {
				_ = u.client.Post(ctx, cluster.NodeID(m.Node), api.PathUpgrade, api.UpgradeRequest{Op: api.UpgradeFlushMember}, new(api.UpgradeReply))
			})
		}
	}
	asked.Wait()
	if len(members) > 1 {
		_ = u.inst.Checkpoint(ctx)
	}
}

// discardLinkSet removes the files once no standby will ask for them. Only Run calls it.
func (u *Upgrader) discardLinkSet(ctx context.Context, r cluster.ClusterState) {
	if r.Upgrade.Active() {
		u.linkSetGone = false
	}
	if u.linkSetGone || u.inst == nil {
		return
	}
	if r.Upgrade.RejectsClients() || u.admittedAt.IsZero() {
		u.admittedAt = time.Now()
	}
	if r.Upgrade.RejectsClients() || !u.directory.TryLock() {
		return
	}
	defer u.directory.Unlock()
	u.linkSetGone = !u.inst.HasLinkSet()
	if u.linkSetGone || change.NeedsLinkFiles(u.obs.Latest().ClusterState, u.facts(ctx), time.Since(u.admittedAt)) {
		return
	}
	if err := u.inst.DiscardLinkSet(ctx); err != nil {
		u.proc.Log.Debug("cannot remove the files of an upgrade", "error", err)
	}
}
