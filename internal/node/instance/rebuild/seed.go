package rebuild

import (
	"context"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
)

// SeedFunc fills dir from a backup, as pg_basebackup would, and returns where its WAL ends. It
// returns 0 and no error if there is no backup.
type SeedFunc func(ctx context.Context, dir, tablespacePrefix string, tablespaces map[uint32]string, progress func(done, total int64)) (cluster.LSN, error)

// fillNewDir repairs newDir, seeds it from the archive, or else takes a base backup. Only a member's
// first directory is seeded, so a seed that turns out unusable is replaced by a clone.
func (rb *Rebuilder) fillNewDir(ctx context.Context, upstream cluster.NodeID, slot string, plan *clonePlan, source cloneSource) error {
	fill := func() error { return rb.baseBackup(ctx, source, slot, plan) }
	if source.basis != fromNothing {
		fill = func() error { return rb.repairNewDir(ctx, source, slot, plan) }
	} else if rb.agent.Seed != nil && rb.data.CurrentIncarnation() == 0 && plan.wal.dir == "" {
		seeded, err := rb.seed(ctx, upstream, slot, plan)
		if seeded {
			rb.Log.Info("seeded the data directory from the archive")
			return nil
		}
		if ctx.Err() != nil { // the next attempt repairs what is there
			return context.Cause(ctx)
		}
		if err != nil {
			rb.Log.Warn("cannot seed from the archive, cloning the primary instead", "error", err)
			if err := rb.removeUnfinished(plan); err != nil {
				return err
			}
		}
	}
	if source.standby {
		return rb.spoolDuring(ctx, upstream, slot, plan.size, fill)
	}
	return fill()
}

func (rb *Rebuilder) seed(ctx context.Context, upstream cluster.NodeID, slot string, plan *clonePlan) (bool, error) {
	if err := rb.MakeDir(rb.staging.NewDir(), 0o700); err != nil {
		return false, err
	}
	prefix := rb.DataDir + staging.TablespaceSuffix + strconv.FormatInt(time.Now().UnixNano(), 36) + "-"
	tablespaces := map[uint32]string{}
	for _, x := range plan.spaces {
		tablespaces[x.oid] = x.dir
	}
	var end cluster.LSN
	err := rb.spoolDuring(ctx, upstream, slot, plan.size, func() (err error) {
		end, err = rb.agent.Seed(ctx, rb.staging.NewDir(), prefix, tablespaces, func(done, total int64) {
			rb.setCloneProgress(&Copy{From: upstream, Archive: true, Done: done, Total: total})
		})
		return err
	})
	return err == nil && end != 0, err
}

// spoolDuring keeps receiving WAL while fill copies size bytes from somewhere else than the
// primary, whose slot would otherwise stand still.
func (rb *Rebuilder) spoolDuring(ctx context.Context, upstream cluster.NodeID, slot string, size int64, fill func() error) error {
	reserved := func() int64 {
		if c := rb.CloneProgress(); c != nil {
			return max(size, c.Total) - c.Done
		}
		return size
	}
	return rb.catchUp.SpoolWhile(ctx, upstream, slot, reserved, fill)
}
