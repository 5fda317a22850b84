package primary

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const resignFlush = 2 * time.Second // without progress of the last upload

// watchFitness raises the alarm of a primary that cannot work, and has it resign.
// A hung disk may block the shutdown too, so it then ends the renewals, even after ctx has ended.
func (m *monitor) watchFitness(ctx, renewals context.Context, endRenewals func()) {
	p := m.primary
	var fitness failover.Fitness
	routine.Every(renewals, replicator.CheckPeriod, func() {
		cause := p.writer.Check()
		fault, hung := replicator.FaultOf(cause), errors.Is(cause, host.ErrDiskHung)
		if ctx.Err() != nil && !hung { // the files are being closed
			return
		}
		fitness.Observe(fault, p.host.Clock())
		isRestoring := fault == failover.FileLost && p.isBeingRestored()
		if fitness.Unwritable(p.host.Clock()) && !isRestoring {
			m.setUnwritable(cause)
		} else {
			m.setUnwritable(nil)
		}
		if cause == nil {
			return
		}
		leaving := m.isStopping() || ctx.Err() != nil
		if !fitness.Resign(true, p.host.Clock()) { // the decision needs current reports
			m.hostsNow.Send()
		}
		if (p.mayResign(cause) || isRestoring) && fitness.Resign(m.readiness().Ready, p.host.Clock()) {
			routine.Offer(m.unfit, cause)
			leaving = true
		}
		if leaving && hung {
			p.Lease.ForbidPause()
			endRenewals()
			p.sender.Disconnect()
		}
	})
}

func (m *monitor) setUnwritable(cause error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if (m.unwritable == nil) != (cause == nil) {
		m.beatNow.Send()
	}
	m.unwritable = cause
}

func (p *Primary) mayResign(cause error) bool {
	return p.host.Automatic || errors.Is(cause, statedir.ErrLost)
}

// keepsOtherDatabases reports whether a directory that has lost a database must start again from its own files.
// Without a current standby, the others may have commits that exist nowhere else.
func (p *Primary) keepsOtherDatabases() bool {
	return p.local != nil && p.local.HasIntactCatalog() && !p.sender.MayHaveCurrentStandby()
}

// becameUnfit stops the primary so that a standby takes over. It returns role.Done if the primary stays.
func (p *Primary) becameUnfit(ctx context.Context, cause error) role.Outcome {
	adoption := p.adoptReplacements(ctx)
	if adoption.Event != role.Done {
		return adoption
	}
	if wasRefused := adoption.Err != nil; !p.mayResign(cause) && !wasRefused {
		return role.Outcome{}
	}
	p.host.Log.Error("giving up the primary role", "reason", cause)
	if errors.Is(cause, dbfile.ErrReplaced) {
		p.host.Log.Info("the replicated database comes back; to restore a backup instead, copy it beside the database and rename it into place")
	}
	o := role.Outcome{Event: role.Resigned, Err: fmt.Errorf("gave up the primary role: %w", cause)}
	if errors.Is(cause, statedir.ErrLost) {
		o.Event = role.StateLost
	} else if errors.Is(cause, dbfile.ErrReplaced) && !p.keepsOtherDatabases() {
		o.Event = role.FileLost
	}
	// Only this host has the commits that it can no longer upload. With its file intact, it should resume.
	if err := p.shutDown(ending{unfit: true, resigned: o.Event != role.StateLost}); err != nil {
		p.host.Log.Error("handover incomplete", "error", err)
	}
	return o
}
