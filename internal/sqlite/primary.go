package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	// DefaultStopTimeout is the time from SIGTERM to SIGKILL.
	DefaultStopTimeout = 10 * time.Second

	fenceGrace   = time.Second      // the same when another primary already accepts writes
	flushTimeout = 30 * time.Second // without progress of the last upload
	flushLimit   = time.Hour
	restartDelay = time.Second

	// After a planned handover, an application that fails within the probation gives the database back.
	// The promotion is reported once it has survived the first part. Both count from its first answer to --health-url.
	probation       = 3 * time.Second
	probationReport = time.Second
)

var (
	errApplication = errors.New("the application failed")
	errLeaseEnded  = errors.New("--fence-after")
)

// primary supervises Litestream and the application.
type primary struct {
	*node
	*database    // the host's own, or a member's
	writer       writer
	db           *dbfile.DB
	checkpointed int64 // the file's revision without its WAL, at the start
	wasLocked    bool  // the last run ended with the alarm about the write lock
	app          *process
	service      appHealth
	monitor      *monitor
	keeper       *failover.Keeper
	lease        *lease
	hosts        hostWatch
	replaceEpoch func() error // while the application keeps running

	litestream    *process
	litestreamPID atomic.Int64
	restarted     time.Time
	retry         <-chan time.Time // for starting Litestream
	leaving       atomic.Bool      // a new epoch may have been claimed, so the monitor's must not resume
	repaired      time.Time
	repairPause   time.Duration

	yielding bool // close must seal the files
	watched  bool // they were in place at the end of the run

	pinMu     sync.Mutex
	pinnedAt  uint64             // Litestream's last local TXID when the WAL was pinned; 0 without a pin
	resumedAt dbfile.WALPosition // of the last upload before the pin, if known
}

// tenure says how a run of the primary begins.
type tenure struct {
	epoch     *replica.Epoch
	txid      uint64            // 0 for a new epoch
	previous  replica.Heartbeat // of an epoch that resumes
	bases     map[string]*base  // of a new epoch; see standbyCopy.bases
	exits     replica.Exits     // of the last primary's application
	probation bool
	announced bool // its first heartbeat is stored
	// ready is called once the application serves, or with the reason why it does not although it runs. It may be nil.
	ready func(silence error)
}

func (n *node) newPrimary() *primary {
	p := &primary{node: n, database: n.database, lease: newLease(n.clock)}
	p.replaceEpoch = p.changeEpoch
	p.keeper = &failover.Keeper{Replica: n.replica, Clock: n.clock, Lease: max(n.FenceAfter, n.stretched), Member: n.identity().Member(), Extend: p.lease.extend, Shorten: p.lease.shorten}
	return p
}

// open saves the role, unseals the file and opens it, unless that is done. If the file was sealed, close seals it again after a failed start.
func (p *primary) open(ctx context.Context, sealed bool) error {
	if p.writer != nil {
		return nil
	}
	p.stoppedCleanly, p.yielding = false, sealed
	if err := p.savePrimary(p.dir.Closing, p.dir.SealAtStart); err != nil {
		return err
	}
	if err := p.disk.carryOut(ctx, plan.Request{Event: plan.Lead}); err != nil {
		return err
	}
	w, err := p.disk.openWriter(ctx, p)
	if err == nil {
		p.writer = w
	}
	return err
}

func (n *node) savePrimary(closing uint64, sealAtStart bool) error {
	return n.dir.save(state{Role: rolePrimary, Closing: closing, SealAtStart: sealAtStart})
}

// close closes the files, and seals them if the run has ended without a shutDown.
func (p *primary) close() {
	if p.writer != nil {
		p.writer.close()
	}
	if p.yielding {
		p.yield(p.watched)
	}
}

// announce sends the first heartbeat of an epoch that resumes, before its file is open. It fails if another host has a claim.
func (p *primary) announce(ctx context.Context, t tenure) error {
	last, timing := t.previous, p.leaseTiming()
	next, err := p.keeper.Enter(ctx, t.epoch, func() replica.Heartbeat {
		return replica.Heartbeat{
			State: replica.Running, Entering: true, Supervised: p.Exec != "", Automatic: p.automatic, Unanswered: p.HealthURL != "",
			TXID: last.TXID, Revision: last.Revision, Checkpoint: last.Checkpoint, Verified: last.Verified, Streams: last.Streams,
			Linked: last.Linked, Exits: last.Exits,
			Period: timing.heartbeat.Seconds(), Poll: timing.poll.Seconds(), StopTimeout: p.StopTimeout.Seconds(),
		}
	})
	if err != nil || next == nil {
		return err
	}
	if last.State == replica.Stopped { // it still holds, so nobody needs to wait
		_ = p.writeLastHeartbeat(t.epoch, last, p.dir.SealAtStart)
	}
	return &fencedError{next: next, refusal: p.supersededBy(next)}
}

// leaseTiming is the timing for the lease in force.
func (p *primary) leaseTiming() timing {
	settings := p.Settings
	settings.FenceAfter = p.keeper.Lease
	return settings.timing()
}

func (p *primary) isMember() bool { return p.database != p.node.database }

// run is the primary's main loop.
func (p *primary) run(ctx context.Context, t tenure) error {
	if p.Precede != nil {
		defer p.Precede()()
	}
	defer func() {
		p.app.kill()
		p.reportHealth(p.healthAfterRun)
		p.lease.end()
		p.dir.releaseReserve()
		p.litestream.kill()
		p.watched = p.yielding && p.writer.inPlace() == nil
		if p.monitor != nil {
			p.monitor.stop()
		}
	}()
	p.service.update(func() { p.service.exits, p.service.checked = t.exits, p.HealthURL != "" })
	if err := p.begin(ctx, t); err != nil {
		return err
	}
	var report, probationEnd, repair <-chan time.Time
	serve := func() {
		if t.probation {
			report, probationEnd = time.After(probationReport), time.After(probation)
		} else {
			p.reportReady(t)
		}
	}
	settled := newSignal()
	if p.HealthURL == "" {
		serve()
	} else {
		defer background(ctx, func(ctx context.Context) { p.watchApplication(ctx, settled) })()
	}
	for {
		select {
		case <-settled:
			p.monitor.beatNow.send()
			serve()
		case <-ctx.Done():
			p.dir.markStopping()
			return p.shutDown(ending{})
		case <-p.app.done():
			return p.applicationEnded(ctx, t)
		case next := <-p.monitor.successor:
			return p.fence(next)
		case <-p.lease.Done():
			return p.leaseEnded()
		case cause := <-p.monitor.unfit:
			return p.resign(cause)
		case <-report:
			p.reportReady(t)
		case <-probationEnd:
			t.probation = false
			p.monitor.update(func() { p.monitor.probation = false })
			p.monitor.beatNow.send()
		case <-p.litestream.done():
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

func (p *primary) reportReady(t tenure) {
	if t.ready != nil {
		t.ready(p.service.state(time.Now()).silence)
	}
}

// healthAfterRun keeps the alarm of a crash loop until the host has another role.
func (p *primary) healthAfterRun() Health {
	h := starting()
	h.Alarms = p.service.state(time.Now()).exits.Alarms()
	return h
}

// begin announces the primary, and starts Litestream and the application unless another host has a claim.
func (p *primary) begin(ctx context.Context, t tenure) error {
	if err := p.writer.prepareEpoch(t.epoch, t.txid); err != nil {
		return err
	}
	p.wasLocked = slices.ContainsFunc(t.previous.Alarms, func(a replica.Alarm) bool { return a.Name == replica.AlarmWriteLock })
	m := newMonitor(p, t.epoch, t.txid, t.previous.Verified)
	if m.probation = t.probation; m.files != nil {
		m.files.previous, m.files.bases = t.previous.Streams, t.bases
	}
	m.buildOn(t.bases[""])
	m.linked = len(t.bases) > 0 || t.previous.Linked
	next, err := p.enter(ctx, t, m)
	if err != nil {
		return err
	}
	if next != nil {
		p.yielding = true
		err = &fencedError{next: next, refusal: p.supersededBy(next)}
	} else {
		err = p.launch(m)
	}
	if err == nil {
		err = m.files.awaitStart()
	}
	if err == nil && p.Exec != "" && !p.dir.SealAtStart {
		err = p.savePrimary(p.dir.Closing, true)
	}
	if err == nil {
		err = p.startApplication()
	}
	if err == nil {
		p.yielding = true
		p.service.update(func() { p.service.running, p.service.started = true, time.Now() })
	}
	if err != nil { // no application has run, so nobody needs to wait for one
		m.stop()
		if t.txid == 0 && p.litestream == nil {
			_ = p.writeLastHeartbeat(t.epoch, replica.Heartbeat{State: replica.Starting, Exits: t.exits}, p.dir.SealAtStart)
		} else if t.previous.State == replica.Stopped {
			_ = p.writeLastHeartbeat(t.epoch, t.previous, p.dir.SealAtStart)
		}
	}
	return err
}

// enter sends the first heartbeat, and returns another host's claim if there is one.
func (p *primary) enter(ctx context.Context, t tenure, m *monitor) (*replica.Epoch, error) {
	if t.announced {
		return nil, nil
	}
	return p.keeper.Enter(ctx, t.epoch, func() replica.Heartbeat {
		beat := m.report()
		beat.Entering = true
		return beat
	})
}

// prepareEpoch readies the file and the state directory for a new epoch.
func (p *primary) prepareEpoch(e *replica.Epoch, txid uint64) error {
	if p.automatic && !p.isMember() {
		var files uint64
		if p.directory != nil { // each database needs some
			files = reserveInodes
		}
		p.dir.reserve(files)
	}
	if txid > 0 {
		p.dir.removeInspections(e.Number)
		return nil
	}
	if err := p.db.Mark(e.Database, e.Number); err != nil {
		return err
	}
	p.dir.removeStaging()
	return nil
}

// launch starts a monitor and its epoch's Litestream.
func (p *primary) launch(m *monitor) error {
	p.monitor, m.stop = m, background(context.Background(), m.run)
	p.reportHealth(m.fullHealth)
	p.joined.Store(true)
	if err := p.writer.startLitestream(); err != nil {
		return fmt.Errorf("start Litestream: %w", err)
	}
	p.Log.Info("replicating", "path", p.shown, "url", p.replica.URL(), "epoch", m.epoch.Number, "litestream_pid", p.litestream.pid)
	return nil
}

func (p *primary) startApplication() (err error) {
	if p.Exec == "" {
		return nil
	}
	if p.lease.check(); p.lease.Err() != nil {
		return p.leaseEnded()
	}
	if p.app, err = p.writer.spawn(); err != nil {
		return fmt.Errorf("start the application: %w", err)
	}
	p.lease.guard(p.app)
	p.Log.Info("application started", "pid", p.app.pid)
	return nil
}

func (p *primary) leaseEnded() error {
	cause := errors.New("no answer came in time")
	if m := p.monitor; m != nil {
		m.update(func() { cause = cmp.Or(m.claimErr, m.beatErr, cause) })
	}
	// Only its text: a refusal by the bucket is no reason to give up.
	return fmt.Errorf("stopped the application because the lease in %s could not be renewed for %s (%w): %s", p.replica.URL(), p.keeper.Lease, errLeaseEnded, cause.Error())
}

func (p *primary) applicationEnded(ctx context.Context, t tenure) error {
	if p.lease.check(); p.lease.Err() != nil {
		return p.leaseEnded()
	}
	p.dir.markStopping()
	if p.app.err == nil || ctx.Err() != nil {
		if p.automatic && ctx.Err() == nil && time.Since(p.service.started) < briefRun { // as one does that goes into the background
			p.service.ended(errors.New("exit status 0"))
		}
		p.reportReady(t)
		return p.shutDown(ending{})
	}
	p.service.ended(p.app.err)
	failure := fmt.Errorf("%w: %w", errApplication, p.app.err)
	if firstExit := !p.service.state(time.Now()).exits.Looping(); firstExit && !p.monitor.sawCommit() {
		p.Log.Info(`the application exited before its first commit, and its own log says why. Only if that says "database is locked": ` + exclusiveHint)
	}
	if err := p.shutDown(ending{handBack: t.probation, crashed: true}); err != nil || !t.probation {
		return errors.Join(failure, err)
	}
	err := p.becomeStandby(ctx)
	return errors.Join(fmt.Errorf("%w; the database goes back to the old primary", failure), err)
}
