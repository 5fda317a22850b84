package instance

import (
	"context"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// SeedFunc fills dir from a backup, as pg_basebackup would, and returns where its WAL ends. It
// returns 0 and no error if there is no backup.
type SeedFunc func(ctx context.Context, dir, tablespacePrefix string, tablespaces map[uint32]string, progress func(done, total int64)) (cluster.LSN, error)

// DataDir returns the data directory, with symbolic links resolved.
func (i *Instance) DataDir() string { return i.cfg.DataDir }

// AsPostgres runs fn with the file permissions of the Postgres user.
func (i *Instance) AsPostgres(fn func() error) error { return i.user.as(fn) }

// TablespacePrefix starts the path of every tablespace that the agent places.
func (i *Instance) TablespacePrefix() string { return i.cfg.DataDir + tablespaceSuffix }

// fillNewDir repairs newDir, seeds it from the archive, or else takes a base backup. Only a member's
// first directory is seeded, so a seed that turns out unusable is replaced by a clone.
func (rb *rebuilder) fillNewDir(ctx context.Context, upstream cluster.NodeID, slot string, plan *clonePlan, source cloneSource) error {
	fill := func() error { return rb.baseBackup(ctx, source, slot, plan) }
	if source.basis != fromNothing {
		fill = func() error { return rb.repairNewDir(ctx, source, slot, plan) }
	} else if rb.cfg.Seed != nil && rb.data.currentIncarnation() == 0 && plan.wal.dir == "" {
		seeded, err := rb.seed(ctx, upstream, slot, plan)
		if seeded {
			rb.log.Info("seeded the data directory from the archive")
			return nil
		}
		if ctx.Err() != nil { // the next attempt repairs what is there
			return context.Cause(ctx)
		}
		if err != nil {
			rb.log.Warn("cannot seed from the archive, cloning the primary instead", "error", err)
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

func (rb *rebuilder) seed(ctx context.Context, upstream cluster.NodeID, slot string, plan *clonePlan) (bool, error) {
	if err := rb.makeDir(rb.newDir(), 0o700); err != nil {
		return false, err
	}
	prefix := rb.cfg.DataDir + tablespaceSuffix + strconv.FormatInt(time.Now().UnixNano(), 36) + "-"
	tablespaces := map[uint32]string{}
	for _, x := range plan.spaces {
		tablespaces[x.oid] = x.dir
	}
	var end cluster.LSN
	err := rb.spoolDuring(ctx, upstream, slot, plan.size, func() (err error) {
		end, err = rb.cfg.Seed(ctx, rb.newDir(), prefix, tablespaces, func(done, total int64) {
			rb.setCloneProgress(&Copy{From: upstream, Archive: true, Done: done, Total: total})
		})
		return err
	})
	return err == nil && end != 0, err
}
