package node

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// rebuilds answers the Postgres manager's questions during a rewind or clone.
type rebuilds struct {
	*process.Process
	obs *observe.Observations
}

// done records the result. It waits after a failure, because the core retries at once.
func (r *rebuilds) done(ctx context.Context, id uint64, took time.Duration, err error) {
	r.obs.RecordRebuild(id, took, err)
	if err == nil {
		return
	}
	select {
	case <-time.After(4 * r.Timing.Retry):
	case <-ctx.Done():
	}
}

// mayDeleteFirst reports whether the data directory may be deleted before its replacement exists.
func (r *rebuilds) mayDeleteFirst() bool {
	return r.obs.Latest().ClusterState.MayDeleteBeforeClone(r.Self, r.isSound)
}

// isRedundant is mayDeleteFirst without an operator's consent, which counts only if space is short.
func (r *rebuilds) isRedundant() bool {
	return r.obs.Latest().ClusterState.HasOtherCopy(r.Self, r.isSound)
}

func (r *rebuilds) isSound(m cluster.Member) bool {
	hb := r.obs.LastHeartbeat(m.Node)
	return hb.Member == m && time.Since(hb.At) < 2*r.Timing.Suspect && hb.Pages.Damage == "" &&
		r.obs.LastHeartbeat(r.obs.Latest().ClusterState.Primary.Node).Pages.Damage == ""
}
