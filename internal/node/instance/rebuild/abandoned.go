package rebuild

import (
	"context"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A former primary usually has a few commits that its successor lacks. None was acknowledged,
// because the election asked every standby that could have done so. That proof fails if such a
// standby came back from an older image, and nobody was running to notice.

// reportAbandoned tells the agent of clients' commits that a rebuild is about to discard, unless
// they are known not to have been acknowledged.
func (rb *Rebuilder) reportAbandoned(ctx context.Context, rep wal.Report, chain []cluster.Branch) {
	images := rb.agent.Images
	if images == nil || len(rep.History) == 0 || rep.SegSize == 0 || rb.data.RewindInterrupted() {
		return
	}
	fork, common, diverged := cluster.Locate(chain, rep.History, rep.End)
	if !diverged || common == 0 {
		return
	}
	if restarted := images.Unwitnessed(ctx, rep.History[len(rep.History)-1].Timeline); len(restarted) > 0 && rb.hasClientCommit(rep, wal.LSN(fork.LSN)) {
		images.InDoubt(restarted, fork.LSN, rep.End, rb.walFiles.SavedDir())
	}
}

// hasClientCommit reports whether the WAL after from has a commit that is not the agent's. WAL that
// cannot be read may have one.
func (rb *Rebuilder) hasClientCommit(rep wal.Report, from wal.LSN) (found bool) {
	size, end := wal.LSN(rep.SegSize), wal.LSN(rep.Replayable)
	scanner := wal.NewScanner(from.Floor(size), size)
	var probes []uint32
	for at := from.Floor(size); at < end && !found; at += size {
		data, err := rb.readOwnWAL(xlog.History(rep.History).Segment(at, size), at, min(at+size, end))
		if err == nil {
			err = scanner.Scan(data, func(x wal.Record) {
				r := xlog.Record{Record: x}
				if _, commit := r.CommitTime(); commit && r.End > from {
					found = found || !slices.Contains(probes, r.XID())
				} else if r.MessagePrefix() == "holdfast" {
					probes = append(probes, r.XID())
				}
			})
		}
		found = found || err != nil
	}
	return found || rep.Replayable < rep.End
}
