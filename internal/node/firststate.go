package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// firstWrite makes the first data directory and writes the first cluster
// state, unless that has been done.
func (a *bootstrapper) firstWrite(ctx context.Context) (cluster.Incarnation, error) {
	for {
		each, cancel := context.WithTimeout(ctx, a.store.within)
		v, err := a.store.value(each)
		cancel()
		if err == nil && v.Version > 0 {
			return a.inst.Incarnation(), nil
		}
		if err == nil {
			inc, err := a.makeFirst(ctx)
			if err != nil {
				return 0, err
			}
			if err := a.writeFirst(ctx, inc); err == nil {
				return inc, nil
			}
			a.log.Info("cannot write the initial cluster state yet", "err", err)
		}
		select {
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// firstLater is firstWrite for a first node whose bootstrap was interrupted. It restarts the
// agent if it has created a data directory.
func (a *bootstrapper) firstLater(ctx context.Context, had cluster.Incarnation) {
	if _, err := a.firstWrite(ctx); err != nil {
		if ctx.Err() == nil {
			a.cancel(err)
		}
		return
	}
	if a.inst.Incarnation() != had {
		a.cancel(errAgain)
	}
}

// makeFirst initializes, restores or adopts the data directory.
func (a *bootstrapper) makeFirst(ctx context.Context) (cluster.Incarnation, error) {
	if inc := a.inst.Incarnation(); inc != 0 {
		return inc, nil
	}
	defer a.obs.setStartup("")
	if err := a.awaitUnusedArchive(ctx); err != nil {
		return 0, err
	}
	a.obs.setStartup(a.c.Node + " is initializing the first data directory; the other nodes will clone it")
	if err := a.restoreFirst(ctx); err != nil {
		return 0, err
	}
	if _, err := os.Stat(filepath.Join(a.c.Postgres.Data, "PG_VERSION")); err == nil {
		a.log.Info("adopting the data directory", "dir", a.c.Postgres.Data)
		return a.inst.Adopt(ctx)
	}
	a.log.Info("initializing the data directory", "dir", a.c.Postgres.Data)
	return a.inst.Create(ctx)
}

// awaitUnusedArchive repeats the check of awaitFounders. The other members may have bootstrapped Raft
// without seeing the archive, and a bootstrap may resume long after it began.
func (a *bootstrapper) awaitUnusedArchive(ctx context.Context) error {
	for told := ""; ; {
		err := checkOwnArchiveUnused(ctx, a.c, true)
		if err == nil {
			return nil
		}
		if err.Error() != told {
			told = err.Error()
			a.reportObjection(told)
		}
		if !wait.Sleep(ctx, blockedBootstrapRetry) {
			return context.Cause(ctx)
		}
	}
}

func (a *bootstrapper) writeFirst(ctx context.Context, inc cluster.Incarnation) error {
	system, history, err := a.inst.Identity(ctx)
	if err != nil {
		return err
	}
	var nodes []cluster.Node
	for _, m := range a.c.Members {
		nodes = append(nodes, cluster.Node{ID: cluster.NodeID(m.Name), Voter: founderID(a.ca, m.Name), Witness: m.Witness, Reader: m.Reader})
	}
	r := change.FirstState(cluster.Member{Node: a.self, Incarnation: inc}, history, nodes, modeOf(a.c), a.c.K)
	if r.CommonFormat = a.bootstrapFormat(ctx); r.CommonFormat >= 2 && a.inst.Adopted() {
		r.Origin = time.Now().UnixMicro()
	}
	if err := a.bootstrapZones(&r); err != nil {
		return err
	}
	data, err := pack(a.c.Cluster, system, r)
	if err != nil {
		return err
	}
	each, cancel := context.WithTimeout(ctx, a.store.within)
	defer cancel()
	res := a.store.put(each, quorum.Proposal{NextEpoch: 1, Data: data})
	if res.Outcome != quorum.Applied {
		return errors.Join(fmt.Errorf("write the initial cluster state: outcome %s", res.Outcome), res.Err)
	}
	a.lineage.set(change.LineageOf(r, system))
	return nil
}

// bootstrapZones applies cross_zone to the first cluster state.
func (a *bootstrapper) bootstrapZones(r *cluster.ClusterState) error {
	if a.c.CrossZone && r.CommonFormat < 1 {
		a.log.Warn("cross-zone commits are off because a member runs an older version; upgrade it and run `holdfast cluster set --cross-zone`")
		return nil
	}
	return change.SetCrossZone(r, a.c.CrossZone, a.roster.Current())
}

// bootstrapFormat returns the format that all initial members support.
func (a *bootstrapper) bootstrapFormat(ctx context.Context) int {
	format := stateFormat
	for _, m := range a.c.Members {
		f, known := a.founderFormats[m.Name]
		if !known && m.Name != a.c.Node {
			each, cancel := context.WithTimeout(ctx, 2*time.Second)
			var answer change.Founder
			_ = a.client.Post(each, cluster.NodeID(m.Name), pathFounding, struct{}{}, &answer) // no answer counts as format 0
			cancel()
			f, known = answer.Format, true
		}
		if known {
			format = min(format, f)
		}
	}
	return format
}

// restoreFirst creates the first data directory from from_archive, if that is set.
func (a *bootstrapper) restoreFirst(ctx context.Context) error {
	from := a.c.FromArchive
	if _, err := os.Stat(filepath.Join(a.c.Postgres.Data, "PG_VERSION")); err == nil || from.URL == "" {
		return nil
	}
	err := a.backups.RestoreFirst(ctx, from, a.inst.TablespacePrefix(), func(p archive.Progress) {
		a.obs.setStartup(fmt.Sprintf("%s is restoring %s: %s, %d of %d MB", a.self, from.URL, p.Phase, p.Done>>20, p.Total>>20))
	})
	return a.c.At("from_archive", err)
}
