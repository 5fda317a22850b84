package node

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// rebuilds answers the Postgres manager's questions during a rewind or clone.
type rebuilds struct {
	*process
	obs *observations
}

// done records the result. It waits after a failure, because the core retries at once.
func (r *rebuilds) done(ctx context.Context, id uint64, took time.Duration, err error) {
	r.obs.recordRebuild(id, took, err)
	if err == nil {
		return
	}
	select {
	case <-time.After(4 * r.timing.Retry):
	case <-ctx.Done():
	}
}

// mayDeleteFirst reports whether the data directory may be deleted before its replacement exists.
func (r *rebuilds) mayDeleteFirst() bool {
	return r.obs.now().ClusterState.MayDeleteBeforeClone(r.self, r.isSound)
}

// isRedundant is mayDeleteFirst without an operator's consent, which counts only if space is short.
func (r *rebuilds) isRedundant() bool {
	return r.obs.now().ClusterState.HasOtherCopy(r.self, r.isSound)
}

func (r *rebuilds) isSound(m cluster.Member) bool {
	hb := r.obs.heard(m.Node)
	return hb.Member == m && time.Since(hb.at) < 2*r.timing.Suspect && hb.Pages.Damage == "" &&
		r.obs.heard(r.obs.now().ClusterState.Primary.Node).Pages.Damage == ""
}
