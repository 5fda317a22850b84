package rebuild

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// These give the tests on real servers access to single steps.
const (
	WalFits    = walFits
	WalDiffers = walDiffers
)

func (rb *Rebuilder) Agent() *Agent { return &rb.agent }

func (rb *Rebuilder) CompareWAL(ctx context.Context, upstream cluster.NodeID, rep wal.Report) walRelation {
	return rb.compareWAL(ctx, upstream, rep)
}

// FailRepairs counts so many failed repairs that the next clone copies everything.
func (rb *Rebuilder) FailRepairs() { rb.failedRepairs = change.RepairTries }

// SaveOldWAL is the step before a clone. It reports whether all of the WAL is saved.
func (rb *Rebuilder) SaveOldWAL(ctx context.Context) (whole bool, err error) {
	err = rb.saveOldWAL(ctx, "b")
	return rb.saved.complete, err
}

// ReceiveWAL streams a standby's WAL into dir, as a repair does.
func (rb *Rebuilder) ReceiveWAL(ctx context.Context, from cluster.NodeID, dir string, start basebackup.Start, end wal.LSN) error {
	source, err := rb.resolve(ctx, cluster.Member{Node: from})
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	w := &backupWAL{peers: rb.peers, source: source, standby: true, dir: dir}
	w.start(ctx, start, fail)
	return w.finish(ctx, end)
}
