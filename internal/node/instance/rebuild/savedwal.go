package rebuild

import (
	"context"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// saveOldWAL saves the WAL that upstream may lack, from the directory that is being replaced.
func (rb *Rebuilder) saveOldWAL(ctx context.Context, upstream cluster.NodeID) error {
	if !fileops.Exists(filepath.Join(rb.DataDir, "pg_wal")) || rb.data.RewindInterrupted() || rb.data.HasOtherMajor() {
		return nil // after a rewind the WAL is the source's; ours was saved before
	}
	rep, err := rb.walCache.Scan(ctx, localwal.Status{}, localwal.ScanFlushed)
	if err != nil {
		rb.Log.Warn("cannot read old WAL, recloning without saving it", "error", err)
		return nil
	}
	kept := cluster.Sighting{Member: cluster.Member{Incarnation: rb.data.CurrentIncarnation()}, LSN: rep.End}
	if rb.saved.of == kept && rb.saved.complete {
		return nil // saved by an earlier attempt
	}
	chain, _ := rb.walFiles.Chain()
	rb.reportAbandoned(ctx, rep, chain)
	into := "" // resume if possible: more may fit now
	if rb.saved.of == kept {
		into = rb.saved.dir
	}
	images := rb.agent.Images
	from := unsharedFrom(chain, rep, rb.compareWAL(ctx, upstream, rep), images != nil && images.SharesWAL(upstream))
	if from >= rep.End {
		return nil
	}
	dir, whole, err := rb.walFiles.Save(ctx, localwal.SavedNote{Why: "reclone", Member: rb.data.CurrentIncarnation(), Upstream: upstream}, rep, from, into)
	rb.saved = savedWAL{of: kept, dir: dir, complete: whole && err == nil}
	if err != nil {
		if ctx.Err() != nil {
			return err
		}
		rb.Log.Warn("cannot save old WAL before reclone", "error", err) // the disk may be full, which the clone fixes
	}
	return nil
}

// savedWAL records the progress of saveOldWAL across attempts.
type savedWAL struct {
	of       cluster.Sighting
	dir      string
	complete bool
}

// unsharedFrom returns where a node's WAL may begin to differ from its upstream's. compared is the
// result of compareWAL, and streamed that of Images.SharesWAL. Without evidence, the newest WAL counts
// as diverged: after a revert to disk images, equal timelines and positions prove nothing.
func unsharedFrom(chain []cluster.Branch, rep wal.Report, compared walRelation, streamed bool) cluster.LSN {
	shared, common, diverged := cluster.Locate(chain, rep.History, rep.End)
	switch {
	case common == 0 || compared.conflicts():
	case streamed:
		return shared.LSN
	case compared == walFits || diverged:
		return min(shared.LSN, rep.Replayable)
	}
	return rep.End - min(rep.End, localwal.SavedMaxEach/2)
}
