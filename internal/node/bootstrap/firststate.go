package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ensureInitialState creates the first data directory and writes the initial cluster state, unless
// that has been done. It retries until Raft has a quorum.
func (b *Bootstrapper) ensureInitialState(ctx context.Context) (cluster.Incarnation, error) {
	for {
		each, cancel := context.WithTimeout(ctx, b.store.Timeout)
		v, err := b.store.ReadValue(each)
		cancel()
		if err == nil && v.Version > 0 {
			return b.inst.Incarnation(), nil
		}
		if err == nil {
			inc, err := b.createFirstDirectory(ctx)
			if err != nil {
				return 0, err
			}
			if err := b.writeInitialState(ctx, inc); err == nil {
				return inc, nil
			}
			b.proc.Log.Info("cannot write the initial cluster state yet", "error", err)
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return 0, context.Cause(ctx)
		}
	}
}

// ResumeInitialState completes an interrupted bootstrap on the first node, while the core runs. had is
// the data directory at the start. The agent restarts if there is a new one.
func (b *Bootstrapper) ResumeInitialState(ctx context.Context, had cluster.Incarnation) {
	if _, err := b.ensureInitialState(ctx); err != nil {
		if ctx.Err() == nil {
			b.proc.Cancel(err)
		}
		return
	}
	if b.inst.Incarnation() != had {
		b.proc.Cancel(process.ErrRestart)
	}
}

// createFirstDirectory initializes, restores or adopts the data directory.
func (b *Bootstrapper) createFirstDirectory(ctx context.Context) (cluster.Incarnation, error) {
	if inc := b.inst.Incarnation(); inc != 0 {
		return inc, nil
	}
	defer b.obs.SetStartup("")
	if err := b.awaitUnusedArchive(ctx); err != nil {
		return 0, err
	}
	b.obs.SetStartup(b.proc.Config.Node + " is initializing the first data directory; the other nodes will clone it")
	if err := b.restoreFirst(ctx); err != nil {
		return 0, err
	}
	if _, err := os.Stat(filepath.Join(b.proc.Config.Postgres.Data, "PG_VERSION")); err == nil {
		b.proc.Log.Info("adopting the data directory", "dir", b.proc.Config.Postgres.Data)
		return b.inst.Adopt(ctx)
	}
	b.proc.Log.Info("initializing the data directory", "dir", b.proc.Config.Postgres.Data)
	return b.inst.Create(ctx)
}

// awaitUnusedArchive repeats the check of awaitFounders. The other members may have bootstrapped Raft
// without seeing the archive, and a bootstrap may resume long after it began.
func (b *Bootstrapper) awaitUnusedArchive(ctx context.Context) error {
	for reported := ""; ; {
		err := checkOwnArchiveUnused(ctx, b.proc.Config, true)
		if err == nil {
			return nil
		}
		if err.Error() != reported {
			reported = err.Error()
			b.reportObjection(reported)
		}
		if !wait.Sleep(ctx, blockedBootstrapRetry) {
			return context.Cause(ctx)
		}
	}
}

func (b *Bootstrapper) writeInitialState(ctx context.Context, inc cluster.Incarnation) error {
	system, history, err := b.inst.Identity(ctx)
	if err != nil {
		return err
	}
	var nodes []cluster.Node
	for _, m := range b.proc.Config.Members {
		nodes = append(nodes, cluster.Node{ID: cluster.NodeID(m.Name), Voter: lineage.FounderID(b.proc.CA, m.Name), Witness: m.Witness, Reader: m.Reader})
	}
	if b.mode == "" {
		b.mode, b.modeIsDefault = b.chooseMode(ctx)
	}
	r := change.FirstState(cluster.Member{Node: b.proc.Self, Incarnation: inc}, history, nodes, process.ModeOf(b.mode), b.proc.Config.K)
	r.ModeIsDefault = b.modeIsDefault
	r.CommonFormat = store.OldestFormat // a founder may be silent; the leader raises it later
	if b.inst.Adopted() {
		r.Origin = time.Now().UnixMicro()
	}
	if err := change.SetCrossZone(&r, b.proc.Config.CrossZone, b.proc.Roster.Current()); err != nil {
		return err
	}
	if err := b.inheritSettings(ctx, &r); err != nil {
		return err
	}
	data, err := store.Encode(b.proc.Config.Cluster, system, r)
	if err != nil {
		return err
	}
	each, cancel := context.WithTimeout(ctx, b.store.Timeout)
	defer cancel()
	res := b.store.Propose(each, quorum.Proposal{NextEpoch: 1, Data: data})
	if res.Outcome != quorum.Applied {
		return errors.Join(fmt.Errorf("write the initial cluster state: outcome %s", res.Outcome), res.Err)
	}
	b.proc.Lineage.Set(change.LineageOf(r, system))
	return nil
}

// chooseMode returns the mode of node.yaml. Without one, it returns that of the restored cluster,
// or the default for these members. For isDefault, see cluster.ClusterState.ModeIsDefault.
func (b *Bootstrapper) chooseMode(ctx context.Context) (mode string, isDefault bool) {
	c := b.proc.Config
	if c.ModeGiven() {
		return c.Mode, false
	}
	if c.FromArchive.URL != "" && len(c.Promotable()) > c.K { // with fewer, mode required would reject clients
		old, err := backup.SourceDescription(ctx, c.FromArchive) // inherit reports a failure
		if mode := old.Config().Mode; err == nil && mode != "" {
			return mode, false
		}
	}
	mode, whyNot := c.DefaultMode()
	if whyNot != "" {
		b.proc.Log.Warn("starting in mode preferred, because mode required could not spare a host", "reason", whyNot)
	}
	return mode, whyNot != ""
}

// restoreFirst creates the first data directory from from_archive, if that is set.
func (b *Bootstrapper) restoreFirst(ctx context.Context) error {
	from := b.proc.Config.FromArchive
	if _, err := os.Stat(filepath.Join(b.proc.Config.Postgres.Data, "PG_VERSION")); err == nil || from.URL == "" {
		return nil
	}
	err := b.backups.RestoreFirst(ctx, from, b.inst.TablespacePrefix(), func(p archiveapi.Progress) {
		b.obs.SetStartup(fmt.Sprintf("%s is restoring %s: %s, %d of %d MB", b.proc.Self, from.URL, p.Phase, p.Done>>20, p.Total>>20))
	})
	return b.proc.Config.At("from_archive", err)
}
