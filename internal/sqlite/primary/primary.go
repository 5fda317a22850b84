// Package primary runs a host's application and Litestream under a lease, verifies each upload, and stops without losing a commit.
package primary

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/application"
	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/capture"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
)

const (
	fenceGrace   = time.Second      // from SIGTERM to SIGKILL when another primary already accepts writes
	flushTimeout = 30 * time.Second // without progress of the last upload
	flushLimit   = time.Hour
	restartDelay = time.Second

	// After a planned handover, an application that fails within the probation gives the database back.
	// The promotion is reported once it has survived the first part. Both count from its first answer to --health-url.
	probation       = 3 * time.Second
	probationReport = time.Second
)

var ErrApplication = errors.New("the application failed")

// FencedError means that a claim stopped the primary. That promotion may still fail.
type FencedError struct {
	Next    *replica.Epoch
	Refusal error
}

func (f *FencedError) Error() string { return f.Refusal.Error() }
func (f *FencedError) Unwrap() error { return f.Refusal }

// Primary supervises Litestream and the application.
type Primary struct {
	*host.Host
	*localfile.File // the host's own, or a member's
	writer          Writer
	DB              *dbfile.DB
	checkpointed    int64 // the file's revision without its WAL, at the start
	wasLocked       bool  // the last run ended with the alarm about the write lock
	app             *child.Process
	service         application.Health
	guests          *guest.Guests
	writeLocks      []*dbfile.WriteLock // of a handover to a guest
	monitor         *Monitor
	keeper          *failover.Keeper
	Lease           *child.Lease
	sender          *shipping.Sender
	capture         *capture.Files    // nil without a stream
	tree            *filetree.Tracker // nil for a single file
	moves           moves
	classifier      *classifier        // likewise
	bypasses        chan bypass.Commit // that the application may have made
	hosts           hostWatch
	replaceEpoch    func() error // while the application keeps running
	change          epochChange  // that is under way
	renewed         time.Time    // when renewEpoch last tried one

	current  atomic.Pointer[Monitor] // monitor, for other goroutines
	reloads  chan chan<- restart
	reloaded bool             // the application was restarted in this run
	failures int              // of the application in a row, each soon after its start
	respawn  <-chan time.Time // for starting it after it has failed

	litestream    *child.Process
	litestreamPID atomic.Int64
	restarted     time.Time
	retry         <-chan time.Time // for starting Litestream
	leaving       atomic.Bool      // a new epoch may have been claimed, so the monitor's must not resume
	postponed     bool             // Litestream has yet to start; see postponeUploads
	repaired      time.Time
	repairPause   time.Duration

	yielding bool // close must seal the files
	watched  bool // they were in place at the end of the run

	pinMu     sync.Mutex
	pinnedAt  uint64             // Litestream's last local TXID when the WAL was pinned; 0 without a pin
	resumedAt dbfile.WALPosition // of the last upload before the pin, if known
}

// Tenure says how a run of the primary begins.
type Tenure struct {
	Epoch     *replica.Epoch
	txid      uint64                     // 0 for a new epoch
	previous  replica.Heartbeat          // of an epoch that resumes
	Bases     map[string]*localfile.Base // of a new epoch; see host.StandbyCopy
	Exits     replica.Exits              // of the last primary's application
	Probation bool
	Alone     bool // the last primary had no standby, or there was none
	announced bool // its first heartbeat is stored
	// Ready is called once the application serves, or with the reason why it does not although it runs. It may be nil.
	Ready func(silence error)
}

// Current returns the monitor of the epoch that the primary runs, and whether it is about to leave that epoch.
func (p *Primary) Current() (m *Monitor, leaving bool) { return p.current.Load(), p.leaving.Load() }

func (p *Primary) isMember() bool { return p.File != p.Host.File }

// run is the primary's main loop.
func (p *Primary) run(ctx context.Context, t Tenure) error {
	if p.Precede != nil {
		defer p.Precede()()
	}
	defer func() {
		p.app.Kill()
		p.sender.Stop()
		p.ReportHealth(p.healthAfterRun)
		p.Lease.End()
		p.guests.End()
		p.Dir.ReleaseReserve()
		p.litestream.Kill()
		p.watched = p.yielding && p.writer.InPlace() == nil
		if p.monitor != nil {
			p.monitor.stop()
		}
	}()
	p.service.Begin(t.Exits, p.HealthURL != "")
	run, endRun := context.WithCancel(context.Background())
	defer endRun()
	defer routine.Background(run, p.watchPauses)()
	defer p.Accept(host.Commands{
		Sync:   func(ctx context.Context) (replica.Position, error) { return p.sync(ctx, run) },
		Reload: func(ctx context.Context) error { return p.reload(ctx, run) },
		Link:   p.sender.Serve,
		Exec:   p.execServer,
		Guests: p.guests,
	})()
	if err := p.begin(ctx, t); err != nil {
		return err
	}
	var report, probationEnd, repair <-chan time.Time
	serve := func() {
		if t.Probation {
			report, probationEnd = time.After(probationReport), time.After(probation)
		} else {
			p.reportReady(t)
		}
	}
	settled := routine.NewSignal()
	if p.HealthURL == "" {
		serve()
	} else {
		defer routine.Background(ctx, func(ctx context.Context) { p.service.Watch(ctx, p.HealthURL, settled) })()
	}
	for {
		select {
		case <-settled:
			p.monitor.beatNow.Send()
			serve()
		case <-ctx.Done():
			return p.stopOnRequest()
		case answer := <-p.reloads:
			p.reloaded, p.failures = true, 0
			err := p.restartApplication(ctx)
			answer <- restart{p.app, err}
		case hasStandby := <-p.monitor.hasStandby:
			p.fitLease(hasStandby)
		case <-p.monitor.Aged:
			p.renewEpoch(epochChange{}, "the bucket keeps the versions of deleted files, which slow down Litestream's listings")
		case <-p.respawn:
			if err := p.restartApplication(ctx); err != nil {
				p.Log.Warn("cannot start the application", "error", err)
			}
		case <-p.app.Done():
			if err := p.adoptReplacements(ctx); err != nil {
				return err
			}
			if !t.Probation && p.restartsInPlace(ctx) {
				continue
			}
			return p.applicationEnded(ctx, t)
		case next := <-p.monitor.successor:
			return p.fence(next)
		case <-p.Lease.Done():
			return p.leaseEnded()
		case cause := <-p.monitor.unfit:
			if err := p.adoptReplacements(ctx); err != nil {
				return err
			}
			if !p.mayResign(cause) && !p.app.Exited() {
				continue
			}
			return p.resign(ctx, cause)
		case <-report:
			p.reportReady(t)
		case <-probationEnd:
			t.Probation = false
			p.monitor.update(func() { p.monitor.probation = false })
			p.monitor.beatNow.Send()
		case <-p.litestream.Done():
			p.litestreamExited()
		case <-p.retry:
			p.retryLitestream()
		case cause := <-p.monitor.stalled:
			p.unstick(cause)
		case <-p.monitor.damaged:
			repair = time.After(p.repairDelay())
		case <-repair:
			repair = p.tryRepair()
		}
	}
}

func (p *Primary) reportReady(t Tenure) {
	if t.Ready != nil {
		t.Ready(p.service.State(time.Now()).Silence)
	}
}

// healthAfterRun keeps the alarm of a crash loop until the host has another role.
func (p *Primary) healthAfterRun() health.Health {
	h := health.Starting()
	h.Alarms = p.service.State(time.Now()).Exits.Alarms()
	return h
}

// begin announces the primary, and starts Litestream and the application unless another host has a claim.
func (p *Primary) begin(ctx context.Context, t Tenure) error {
	if err := p.writer.PrepareEpoch(t.Epoch, t.txid); err != nil {
		return err
	}
	if err := p.startTree(t.Epoch.Database); err != nil {
		return err
	}
	p.wasLocked = slices.ContainsFunc(t.previous.Alarms, func(a replica.Alarm) bool { return a.Name == alarm.SQLiteWriteLock })
	m := newMonitor(p, t.Epoch, t.txid, t.previous.Verified)
	m.probation = t.Probation
	if m.files != nil {
		m.files.previous, m.files.previousThrough, m.files.bases = t.previous.Streams, t.previous.Through, t.Bases
	}
	m.buildOn(t.Bases[""])
	m.linked = len(t.Bases) > 0 || t.previous.NeedsBase
	next, err := p.enter(ctx, t, m)
	if err != nil {
		return err
	}
	if next != nil {
		p.yielding = true
		err = &FencedError{Next: next, Refusal: p.SupersededBy(next)}
	} else {
		err = p.launch(m)
	}
	if err == nil {
		err = m.files.awaitStart()
	}
	if err == nil && p.Exec != "" && !p.Dir.SealAtStart {
		err = p.SavePrimary(p.Dir.Closing, true)
	}
	if err == nil {
		p.startStream()
		err = p.startApplication()
	}
	if err == nil {
		p.yielding = true
		p.service.Launched()
		p.endAdoption(t.Epoch)
		p.guests.Open()
	}
	if err != nil { // no application has run, so nobody needs to wait for one
		m.stop()
		if t.txid == 0 && p.litestream == nil {
			_ = p.writeLastHeartbeat(t.Epoch, replica.Heartbeat{State: replica.Starting, Exits: t.Exits}, p.Dir.SealAtStart)
		} else if t.previous.State == replica.Stopped {
			_ = p.writeLastHeartbeat(t.Epoch, t.previous, p.Dir.SealAtStart)
		}
	}
	return err
}

// enter sends the first heartbeat, and returns another host's claim if there is one.
func (p *Primary) enter(ctx context.Context, t Tenure, m *Monitor) (*replica.Epoch, error) {
	if t.announced {
		return nil, nil
	}
	return p.firstHeartbeat(ctx, t, func() replica.Heartbeat {
		beat := m.report()
		beat.Entering = true
		return beat
	})
}

// PrepareEpoch readies the file and the state directory for a new epoch.
func (p *Primary) PrepareEpoch(e *replica.Epoch, txid uint64) error {
	if p.Automatic && !p.isMember() {
		var files uint64
		if p.Directory != nil { // each database needs some
			files = reserveInodes
		}
		p.Dir.Reserve(files)
	}
	if txid > 0 {
		p.Dir.RemoveInspections(e.Number)
		return nil
	}
	p.pinMu.Lock()
	defer p.pinMu.Unlock()
	if err := p.DB.Mark(e.Database, e.Number); err != nil {
		return err
	}
	p.pinnedAt = 0
	p.Dir.RemoveStaging()
	return nil
}

// launch starts a monitor and its epoch's Litestream.
func (p *Primary) launch(m *Monitor) error {
	p.monitor = m // first, because its jobs read it
	p.current.Store(m)
	m.stop = routine.Background(context.Background(), m.run)
	p.ReportHealth(m.fullHealth)
	p.Joined.Store(true)
	if p.postponed {
		p.awaitWriter()
		return nil
	}
	if err := p.launchLitestream(); err != nil {
		return fmt.Errorf("start Litestream: %w", err)
	}
	p.Log.Info("replicating", "path", p.Shown, "url", p.Replica.URL(), "epoch", m.Epoch.Number, "litestream_pid", p.litestream.PID)
	return nil
}

func (p *Primary) startApplication() error {
	if p.Exec == "" {
		return nil
	}
	p.Lease.Check()
	if p.Lease.Err() != nil {
		return p.leaseEnded()
	}
	app, err := p.writer.Spawn()
	if err != nil {
		return fmt.Errorf("start the application: %w", err)
	}
	p.app = app
	p.Lease.Guard(p.app)
	p.Log.Info("application started", "pid", p.app.PID)
	return nil
}

func (p *Primary) applicationEnded(ctx context.Context, t Tenure) error {
	p.Lease.ForbidPause()
	if p.Lease.Err() != nil {
		return p.leaseEnded()
	}
	if len(p.monitor.successor) > 0 && p.app.WasStopped() { // for a reload
		return p.fence(<-p.monitor.successor)
	}
	p.Dir.MarkStopping()
	if p.app.Err == nil || ctx.Err() != nil {
		if p.Automatic && ctx.Err() == nil && p.service.RanBriefly() { // as one does that goes into the background
			p.service.Ended(errors.New("exit status 0"))
		}
		p.reportReady(t)
		return p.shutDown(ending{})
	}
	p.service.Ended(p.app.Err)
	failure := fmt.Errorf("%w: %w", ErrApplication, p.app.Err)
	if err := p.shutDown(ending{handBack: t.Probation, crashed: true}); err != nil || !t.Probation {
		return errors.Join(failure, err)
	}
	err := p.BecomeStandby(ctx)
	return errors.Join(fmt.Errorf("%w; the database goes back to the old primary", failure), err)
}
