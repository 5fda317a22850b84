package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	fitnessPoll   = 250 * time.Millisecond
	probeLimit    = 30 * time.Second // a disk that is only busy answers sooner
	reserveInodes = 256
	slowestUpload = 64 << 10        // bytes per second
	resignFlush   = 2 * time.Second // without progress of the last upload
)

var (
	errResigned  = errors.New("gave up the primary role")
	errStateLost = errors.New("was deleted or replaced while in use")
	errDiskHung  = errors.New("the disk has not answered")
	errUpload    = errors.New("uploads fail although the bucket answers")
)

// faultOf classifies the result of writer.check.
func faultOf(err error) failover.Fault {
	switch {
	case err == nil:
		return failover.Fit
	case errors.Is(err, dbfile.ErrReplaced), errors.Is(err, errStateLost):
		return failover.FileLost
	case errors.Is(err, errUpload):
		return failover.CannotUpload
	}
	return failover.CannotCommit
}

// watchFitness raises the alarm of a primary that cannot work, and has it resign.
// A hung disk may block the shutdown too, so it then ends the renewals, even after ctx has ended.
func (m *monitor) watchFitness(ctx, renewals context.Context, endRenewals func()) {
	var fitness failover.Fitness
	every(renewals, fitnessPoll, func() {
		cause := m.p.writer.check(m)
		hung := errors.Is(cause, errDiskHung)
		if ctx.Err() != nil && !hung { // the files are being closed
			return
		}
		fitness.Observe(faultOf(cause), m.p.clock())
		unwritable := cause
		if !fitness.Unwritable(m.p.clock()) {
			unwritable = nil
		}
		var leaving bool
		m.update(func() {
			leaving = m.state != replica.Running || ctx.Err() != nil
			if (m.unwritable == nil) != (unwritable == nil) {
				m.beatNow.send()
			}
			m.unwritable = unwritable
		})
		if cause != nil && !fitness.Resign(true, m.p.clock()) { // the decision needs current reports
			m.hostsNow.send()
		}
		if mayResign := m.p.automatic || errors.Is(cause, errStateLost); cause != nil && mayResign && fitness.Resign(m.readiness().Ready, m.p.clock()) {
			offer(m.unfit, cause)
			leaving = true
		}
		if leaving && hung {
			endRenewals()
		}
	})
}

// check returns what keeps the primary from committing or from replicating.
func (m *monitor) check() error {
	m.sample() // a read that hangs is a fault too
	var lost error
	var bucketWorks bool
	m.update(func() {
		if errors.Is(m.walErr, dbfile.ErrReplaced) {
			lost = m.walErr
		}
		bucketWorks = m.beatErr == nil && m.claimErr == nil && time.Since(m.announced) < 2*m.timing.heartbeat
	})
	if lostCatalog := m.files != nil && (lost != nil || !exists(m.p.Path)); lostCatalog && m.files.inPlace() == nil { // the bucket has it, and the databases are intact
		lost = fmt.Errorf("%s %w", m.p.Path, errStateLost)
	}
	faults := []error{lost, m.p.disk.writable(), mayWrite(m.p.Path), m.uploadFault(bucketWorks), m.files.check(bucketWorks)}
	return slices.MaxFunc(faults, func(a, b error) int { return cmp.Compare(faultOf(a), faultOf(b)) })
}

// uploadFault ignores an upload that is only slow, or that waits for the application or an overloaded host.
// Litestream may repeat a failing request for minutes without an error, so the file's size limits its time too.
func (m *monitor) uploadFault(bucketWorks bool) error {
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
		if cause == nil || errors.Is(cause, errNoLitestream) { // the disk has its own probe
			stuck = min(stuck, now.Sub(m.starved))
		}
	})
	if stuck <= m.p.MaxLag {
		return nil
	}
	if cause == nil || still < requestTimeout {
		size := fileSize(m.p.dir.stagedFile(m.epoch.Number, txid+1))
		if size == 0 { // Litestream may be writing a snapshot
			size = fileSize(m.p.Path) + fileSize(m.p.Path+"-wal")
		}
		if stuck < m.p.MaxLag+time.Duration(size/slowestUpload)*time.Second {
			return nil
		}
	}
	return fmt.Errorf("%w: %w", errUpload, cmp.Or(cause, fmt.Errorf("none has finished for %s", stuck.Round(time.Second))))
}

// resign stops the primary so that a standby takes over.
func (p *primary) resign(cause error) error {
	p.Log.Error("giving up the primary role", "reason", cause)
	// Only this host has the commits that it can no longer upload. With its file intact, it should resume.
	if err := p.shutDown(ending{unfit: true, resigned: !errors.Is(cause, errStateLost)}); err != nil {
		p.Log.Error("handover incomplete", "error", err)
	}
	if errors.Is(cause, dbfile.ErrReplaced) {
		return errors.Join(fmt.Errorf("%w: %w", errResigned, cause), p.becomeStandby(context.Background()))
	}
	return fmt.Errorf("%w: %w", errResigned, cause)
}

// diskProbe runs a test that may hang on the disk. It is safe for concurrent use.
type diskProbe struct {
	mu      sync.Mutex
	began   time.Time
	running bool
	err     error
}

// result starts a new test if the last one began more than rest ago, and waits up to patience for it.
// It returns the newest result, or errDiskHung.
func (p *diskProbe) result(test func() error, rest, patience time.Duration) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch age := time.Since(p.began); {
	case p.running && age > probeLimit:
		return fmt.Errorf("%w for %s", errDiskHung, age.Round(time.Second))
	case !p.running && age >= rest:
		p.began, p.running = time.Now(), true
		done := newSignal()
		go func() {
			err := test()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.err, p.running = err, false
			done.send()
		}()
		p.mu.Unlock()
		done.await(context.Background(), patience)
		p.mu.Lock()
	}
	return p.err
}

func (d localDisk) writable() error {
	if !d.dir.inPlace() || !exists(d.dir.path(doorbellFile)) {
		return fmt.Errorf("%s %w", d.dir.path(""), errStateLost)
	}
	return d.probe.result(func() error {
		err := d.dir.tryWrite()
		if errors.Is(err, unix.ENOSPC) && d.removeReplicated() {
			err = d.dir.tryWrite()
		}
		if err != nil {
			return fmt.Errorf("cannot write to %s: %w", d.home, err)
		}
		return nil
	}, 3*fitnessPoll/2, 0)
}
