package rebuild

import (
	"context"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// SeedFunc fills dir from a backup, as pg_basebackup would, and returns where its WAL ends. It
// returns 0 and no error if there is no backup.
type SeedFunc func(ctx context.Context, dir, tablespacePrefix string, tablespaces map[uint32]string, progress func(done, total int64)) (cluster.LSN, error)

// restoreBackup fails only if it was cancelled. The next attempt then repairs what is there.
func (a *attempt) restoreBackup(ctx context.Context) error {
	end, err := a.seed(ctx)
	switch {
	case err == nil && end != 0:
		a.Log.Info("seeded the data directory from the archive")
		a.facts.Seed = change.Seeded
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		a.Log.Warn("cannot seed from the archive, cloning the primary instead", "error", err)
		a.facts.Seed = change.SeedFailed
	}
	return nil
}

func (a *attempt) seed(ctx context.Context) (cluster.LSN, error) {
	if err := a.MakeDir(a.staging.NewDir(), 0o700); err != nil {
		return 0, err
	}
	prefix := a.staging.TablespacePrefix() + strconv.FormatInt(time.Now().UnixNano(), 36) + "-"
	tablespaces := map[uint32]string{}
	for _, x := range a.layout.Tablespaces {
		tablespaces[x.OID] = x.Dir
	}
	a.startSpool(ctx)
	end, err := a.agent.Seed(ctx, a.staging.NewDir(), prefix, tablespaces, func(done, total int64) {
		a.setCloneProgress(&api.Copy{From: a.upstream.Node, Archive: true, Done: done, Total: total})
	})
	return end, a.endSpool(err)
}

// startSpool keeps receiving WAL while the data comes from somewhere else than the primary, whose
// slot would otherwise stand still.
func (a *attempt) startSpool(ctx context.Context) {
	a.stopSpool = a.catchUp.StartSpool(ctx, a.upstream.Node, a.slotOf(a.incarnation), func() int64 {
		if c := a.CloneProgress(); c != nil {
			return max(a.size, c.Total) - c.Done
		}
		return a.size
	})
}

func (a *attempt) spoolIfFromStandby(ctx context.Context) {
	if a.fromStandby() && a.stopSpool == nil {
		a.startSpool(ctx)
	}
}

// endSpool takes and returns the outcome of the copy. After a failure the spooled WAL is useless.
func (a *attempt) endSpool(outcome error) error {
	if a.stopSpool == nil {
		return outcome
	}
	a.stopSpool()
	a.stopSpool = nil
	if outcome != nil {
		a.catchUp.RemoveSpool()
	}
	return outcome
}
