package standby

import (
	"context"
	"errors"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// ReplayArchive appends the archived WAL that continues c's, until ctx ends or the fence is raised.
// It fails if the archive may have more than that.
func (fo *Follower) ReplayArchive(ctx context.Context, p fenceToken, rp *catchup.Replayer, c change.Candidate) error {
	if err := fo.postmaster.RequireNotPrimary(); err != nil {
		return err
	}
	unfenced, cancel := context.WithCancel(p.ctx) // unlike Join, it has ended when Raise returns
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	r := rp.Plan(unfenced, c)
	if r.To.End != 0 {
		// Each poll reads all WAL that is not replayed. A recovery has no polls, and keeps Postgres down.
		if !c.Survivor && fo.postmaster.Current() == nil {
			if err := fo.lifecycle.StartStandby(unfenced, func(wal.Report) error { return nil }); err != nil {
				return err
			}
		}
		err := rp.Append(unfenced, r)
		fo.walCache.Invalidate()
		fo.postmaster.WakeReplay()
		if err != nil {
			return err
		}
	}
	if r.Problem != "" {
		return errors.New(r.Problem)
	}
	return nil
}
