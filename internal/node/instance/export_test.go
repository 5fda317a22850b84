package instance

import (
	"context"
	"time"
)

// Probe is one write probe.
func (i *Instance) Probe(ctx context.Context) bool {
	return i.prober.Probe(ctx).OK
}

// SetDistribution says where Debian's clusters have their settings.
func SetDistribution(glob string) (undo func()) {
	was := DistributionConfs
	DistributionConfs = glob
	return func() { DistributionConfs = was }
}

// SetLoweredEvery says how often a lowered synchronous_commit is looked for.
func SetLoweredEvery(d time.Duration) (undo func()) {
	was := AuditInterval
	AuditInterval = d
	return func() { AuditInterval = was }
}

// IncludeLine is that of our settings in postgresql.conf.
const IncludeLine = "include = '" + durableName + "'"

// KeepOldWAL is what is done before a clone.
func (i *Instance) KeepOldWAL(ctx context.Context) (whole bool, err error) {
	err = i.rebuilder.saveOldWAL(ctx, "b")
	return i.rebuilder.saved.complete, err
}

// Waits says whether the running server's commits are known to wait where SSN says so.
func (i *Instance) Waits() bool {
	s := i.postmaster.current()
	return s != nil && s.syncVerified.Load()
}
