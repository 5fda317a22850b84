package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const (
	fitnessPoll   = 250 * time.Millisecond
	reserveInodes = 256
	slowestUpload = 64 << 10        // bytes per second
	resignFlush   = 2 * time.Second // without progress of the last upload
)

var (
	ErrResigned = errors.New("gave up the primary role")
	errUpload   = errors.New("uploads fail although the bucket answers")
)

// faultOf classifies the result of writer.check.
func faultOf(err error) failover.Fault {
	switch {
	case err == nil:
		return failover.Fit
	case errors.Is(err, dbfile.ErrReplaced), errors.Is(err, statedir.ErrLost):
		return failover.FileLost
	case errors.Is(err, errUpload):
		return failover.CannotUpload
	}
	return failover.CannotCommit
}

// watchFitness raises the alarm of a primary that cannot work, and has it resign.
// A hung disk may block the shutdown too, so it then ends the renewals, even after ctx has ended.
func (m *Monitor) watchFitness(ctx, renewals context.Context, endRenewals func()) {
	var fitness failover.Fitness
	routine.Every(renewals, fitnessPoll, func() {
		cause := m.p.writer.Check(m)
		hung := errors.Is(cause, host.ErrDiskHung)
		if ctx.Err() != nil && !hung { // the files are being closed
			return
		}
		fitness.Observe(faultOf(cause), m.p.Clock())
		unwritable := cause
		if !fitness.Unwritable(m.p.Clock()) {
			unwritable = nil
		}
		var leaving bool
		m.update(func() {
			leaving = m.state != replica.Running || ctx.Err() != nil
			if (m.unwritable == nil) != (unwritable == nil) {
				m.beatNow.Send()
			}
			m.unwritable = unwritable
		})
		if cause != nil && !fitness.Resign(true, m.p.Clock()) { // the decision needs current reports
			m.hostsNow.Send()
		}
		if mayResign := m.p.Automatic || errors.Is(cause, statedir.ErrLost); cause != nil && mayResign && fitness.Resign(m.readiness().Ready, m.p.Clock()) {
			routine.Offer(m.unfit, cause)
			leaving = true
		}
		if leaving && hung {
			m.p.Lease.ForbidPause()
			endRenewals()
		}
	})
}

// check returns what keeps the primary from committing or from replicating.
func (m *Monitor) check() error {
	m.sample() // a read that hangs is a fault too
	var lost error
	var bucketWorks bool
	m.update(func() {
		if errors.Is(m.walErr, dbfile.ErrReplaced) {
			lost = m.walErr
		}
		bucketWorks = m.beatErr == nil && m.claimErr == nil && time.Since(m.announced) < 2*m.timing.Heartbeat
	})
	if lostCatalog := m.files != nil && (lost != nil || !layout.Exists(m.p.Path)); lostCatalog && m.files.inPlace() == nil { // the bucket has it, and the databases are intact
		lost = fmt.Errorf("%s %w", m.p.Path, statedir.ErrLost)
	}
	faults := []error{lost, m.p.Disk.Writable(), layout.MayWrite(m.p.Path), m.uploadFault(bucketWorks), m.files.check(bucketWorks)}
	return slices.MaxFunc(faults, func(a, b error) int { return cmp.Compare(faultOf(a), faultOf(b)) })
}

// uploadFault ignores an upload that is only slow, or that waits for the application or an overloaded host.
// Litestream may repeat a failing request for minutes without an error, so the file's size limits its time too.
func (m *Monitor) uploadFault(bucketWorks bool) error {
	var cause error
	var lag, stuck, still time.Duration
	var txid uint64
	m.update(func() {
		now := time.Now()
		if m.blockedFor(now) > 0 {
			m.starved = now
		}
		if bucketWorks && !m.locked {
			lag = m.tracker.lag(now)
		}
		cause, txid, stuck, still = m.syncErr, m.txid, min(lag, now.Sub(m.advanced)), now.Sub(m.moved)
		if cause == nil || errors.Is(cause, litestream.ErrNoAnswer) { // the disk has its own probe
			stuck = min(stuck, now.Sub(m.starved))
		}
	})
	if stuck <= m.p.MaxLag {
		return nil
	}
	if cause == nil || still < replica.RequestTimeout {
		size := layout.FileSize(m.p.Dir.StagedFile(m.Epoch.Number, txid+1))
		if size == 0 { // Litestream may be writing a snapshot
			size = layout.FileSize(m.p.Path) + layout.FileSize(m.p.Path+"-wal")
		}
		if stuck < m.p.MaxLag+time.Duration(size/slowestUpload)*time.Second {
			return nil
		}
	}
	return fmt.Errorf("%w: %w", errUpload, cmp.Or(cause, fmt.Errorf("none has finished for %s", stuck.Round(time.Second))))
}

// resign stops the primary so that a standby takes over.
func (p *Primary) resign(ctx context.Context, cause error) error {
	p.Log.Error("giving up the primary role", "reason", cause)
	// Only this host has the commits that it can no longer upload. With its file intact, it should resume.
	if err := p.shutDown(ending{unfit: true, resigned: !errors.Is(cause, statedir.ErrLost)}); err != nil {
		p.Log.Error("handover incomplete", "error", err)
	}
	if errors.Is(cause, dbfile.ErrReplaced) {
		return errors.Join(fmt.Errorf("%w: %w", ErrResigned, cause), p.BecomeStandby(ctx))
	}
	return fmt.Errorf("%w: %w", ErrResigned, cause)
}
