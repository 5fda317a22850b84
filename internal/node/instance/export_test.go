package instance

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
)

// Probe is one write probe.
func (i *Instance) Probe(ctx context.Context) bool {
	return i.prober.Probe(ctx).OK
}

// SetDistribution says where Debian's clusters have their settings.
func SetDistribution(glob string) (undo func()) {
	was := datadir.DistributionConfs
	datadir.DistributionConfs = glob
	return func() { datadir.DistributionConfs = was }
}

// SetLoweredEvery says how often a lowered synchronous_commit is looked for.
func SetLoweredEvery(d time.Duration) (undo func()) {
	was := syncrep.AuditInterval
	syncrep.AuditInterval = d
	return func() { syncrep.AuditInterval = was }
}

// IncludeLine is that of our settings in postgresql.conf.
const IncludeLine = "include = '" + pgconf.DurableName + "'"

// Waits says whether the running server's commits are known to wait where SSN says so.
func (i *Instance) Waits() bool {
	s := i.postmaster.Current()
	return s != nil && s.SyncVerified()
}
