package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	samplePeriod = 50 * time.Millisecond
	prunePeriod  = 10 * time.Minute
)

// Monitor watches one epoch of a primary. Each job has its own goroutine, so a
// request that hangs cannot delay an alarm or the fence.
type Monitor struct {
	p       *Primary
	Epoch   *replica.Epoch
	timing  host.Timing
	auditor *replica.Auditor
	files   *fileSet // the other databases, if this one is a catalog
	stop    func()
	life    context.Context // ends with stop
	end     func()

	successor  chan *replica.Epoch
	stalled    chan error     // Litestream needs a restart
	unfit      chan error     // the primary must resign
	damaged    routine.Signal // the epoch needs replacing
	Aged       routine.Signal // its deleted files slow Litestream down
	hasStandby chan bool      // whether there is a standby, if the lease does not fit that
	answer     sync.Once

	beatNow, UploadNow, verifyNow, auditNow, hostsNow, ageNow routine.Signal

	claimCheck, filesCheck routine.Shared // of the callers of sync
	urgent                 atomic.Int32   // how many of them wait for an upload

	sampling sync.Mutex // keeps the samples in order
	checks   host.DiskProbe

	tended         dbfile.WALPosition // only tendDatabase uses these
	local          localFiles
	tendedRevision int64

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu         sync.Mutex
	connection context.Context // ends when the bucket returns, to free the requests that the outage swallowed
	disconnect context.CancelFunc
	state      replica.State
	probation  bool
	tracker    lagTracker
	txid       uint64    // read back from the bucket
	uploaded   uint64    // according to Litestream
	uploading  bool      // for longer than usual
	audited    bool      // the files up to txid have been verified
	confirmed  time.Time // when the epoch was last known to be the newest
	announced  time.Time // when a heartbeat was last stored, or the primary was last steady
	stored     time.Time // when a heartbeat was last stored
	renewed    time.Time // when the last one began that was not steady
	mayStop    bool      // so the primary is not steady
	moved      time.Time // when a long transfer last made progress
	starved    time.Time // when Litestream last stood still for want of CPU, disk or memory
	reading    time.Time // when the sample that is under way began; zero if none is
	advanced   time.Time // when txid last grew
	inspected  time.Time // when a snapshot's structure was last checked
	rechecked  time.Time // when the files were last listed for sync
	fileCount  int       // at that time

	revision     int64  // of the database, when last read
	salt         uint64 // of the WAL just after that
	checkpointed int64  // a revision that the file has even without its WAL

	walErr, syncErr, verifyErr, claimErr, beatErr error
	damage                                        error // of the replica
	corruption, schemaErr                         error // of the database itself
	unwritable                                    error

	link   *link // until it is stored
	linked bool  // the epoch or one of its streams may have a link

	locked bool // Litestream's restart waits for the application's write transaction
	usage  usage
}

// newMonitor continues after the position and the verified files of an earlier run, if any.
func newMonitor(p *Primary, e *replica.Epoch, txid uint64, verified []replica.Verified) *Monitor {
	now := time.Now()
	m := &Monitor{
		p: p, Epoch: e, timing: p.leaseTiming(), auditor: p.Replica.Auditor(e.Number, verified), stop: func() {},
		txid: txid, audited: txid == 0, state: replica.Running, confirmed: now, announced: now, checkpointed: p.checkpointed,
		successor: make(chan *replica.Epoch, 1), stalled: make(chan error, 1), unfit: make(chan error, 1), damaged: routine.NewSignal(),
		beatNow: routine.NewSignal(), UploadNow: routine.NewSignal(), verifyNow: routine.NewSignal(), auditNow: routine.NewSignal(), hostsNow: routine.NewSignal(),
		ageNow: routine.NewSignal(), Aged: routine.NewSignal(), hasStandby: make(chan bool, 1),
	}
	m.life, m.end = context.WithCancel(context.Background())
	if txid > 0 { // without a new commit, no upload would say how much of the WAL is in the bucket
		m.tracker.confirm(p.resumedAt)
		m.usage.inherited = p.wasLocked
	}
	m.auditor.Inspect, m.files = m.inspect, newFileSet(m)
	m.connection, m.disconnect = context.WithCancel(context.Background())
	return m
}

// run keeps the lease until every other job has ended, because one may be waiting for a lock or the disk.
func (m *Monitor) run(ctx context.Context) {
	renewals, stop := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, m.end)
	var jobs sync.WaitGroup
	jobs.Go(func() { m.watchClaims(ctx) })
	jobs.Go(func() { m.watchAge(ctx) })
	jobs.Go(func() { m.watchSteadiness(ctx) })
	jobs.Go(func() { m.watchFitness(ctx, renewals, stop) })
	jobs.Go(func() { m.sendHeartbeats(renewals) })
	if m.p.Automatic || m.p.Notify.Enabled() {
		jobs.Go(func() { m.watchHosts(ctx) })
	}
	stopCopying := routine.Background(ctx, m.copyBases)
	m.p.writer.Replicate(ctx, m)
	stopCopying()
	stop()
	jobs.Wait()
}

// report reads only memory, so neither the disk nor the application's transactions can delay a renewal.
func (m *Monitor) report() replica.Heartbeat {
	beat := m.p.writer.Heartbeat(m)
	app := m.p.service.State(time.Now())
	beat.Automatic, beat.NeedsBase, beat.Exits, beat.Unanswered = m.p.Automatic, m.isLinked(), app.Exits, app.Starting
	beat.Link = m.p.describeLink()
	beat.Entering = beat.State == replica.Running && m.p.Lease.LastPause().Lasts() // or the standbys would wait for a primary that only writes heartbeats
	return beat
}

func (m *Monitor) replicate(ctx context.Context) {
	var jobs sync.WaitGroup
	jobs.Go(func() { routine.Every(ctx, samplePeriod, m.sample) })
	jobs.Go(func() { routine.Every(ctx, samplePeriod, m.watchOverwrite) })
	jobs.Go(func() { routine.Every(ctx, time.Second, m.tendDatabase) })
	all := []func(context.Context){m.upload, m.verifyUploads, m.audit}
	if !m.p.isMember() {
		all = append(all, m.prune, m.files.run)
		jobs.Go(func() { routine.Every(ctx, samplePeriod, m.p.Lease.Check) })
	}
	for _, job := range all {
		jobs.Go(func() { job(ctx) })
	}
	jobs.Wait()
}

func (m *Monitor) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

// connected limits ctx to the current connection.
func (m *Monitor) connected(ctx context.Context) (context.Context, func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(m.connection, cancel)
	return ctx, func() { stop(); cancel() }
}

// reconnect makes every job repeat its request.
func (m *Monitor) reconnect() {
	m.update(func() {
		m.disconnect()
		m.connection, m.disconnect = context.WithCancel(context.Background())
	})
	m.beatNow.Send()
	m.verifyNow.Send()
}

// sample reads the position of the last commit. It holds m.mu only before and after the read.
func (m *Monitor) sample() {
	m.sampling.Lock()
	defer m.sampling.Unlock()
	began, revision := time.Now(), m.p.DB.Revision()
	var quiet bool
	m.update(func() { m.reading, quiet = began, m.usage.writerIsQuiet() })
	wal, err := m.p.DB.WAL()
	writer := m.p.DB.Writer()
	if m.p.Lease.LastPause().Lasts() { // the application cannot end its transaction
		writer = dbfile.Transaction{}
	}
	busy := quiet && child.HasThreadIn(writer.PID, child.WaitsForHost, child.Running)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reading, m.walErr = time.Time{}, err
	m.tracker.observe(wal, began)
	m.usage.observeWriter(writer, wal, busy, began)
	m.usage.observe(wal, m.tracker.carriesLargeChange(began, m.p.MaxLag), began)
	if err != nil {
		return
	}
	if wal.Salt != m.salt { // SQLite reuses a WAL only after a complete checkpoint
		m.checkpointed = max(m.checkpointed, m.revision)
	}
	m.revision, m.salt = revision, wal.Salt
}

// blockedFor returns how long a sample has waited for the disk, or 0 if that is not long. The caller holds m.mu.
func (m *Monitor) blockedFor(now time.Time) time.Duration {
	if m.reading.IsZero() || now.Sub(m.reading) < time.Second {
		return 0
	}
	return now.Sub(m.reading)
}

// watchClaims looks for claims while no renewal does that often enough.
func (m *Monitor) watchClaims(ctx context.Context) {
	known, polled, listed := "", time.Time{}, time.Time{}
	for next := (*replica.Epoch)(nil); next == nil && wait.Sleep(ctx, m.timing.Poll); {
		poll, list := m.claimPeriods(m.isSteady())
		if poll == 0 || time.Since(polled) < poll-m.timing.Poll/2 {
			continue
		}
		polled = time.Now()
		request, cancel := m.connected(ctx)
		began := time.Now()
		hint, err := m.p.Replica.Hint(request)
		if err == nil && (hint != known || began.Sub(listed) >= list) {
			if next, err = m.p.Replica.Successor(request, m.Epoch); err == nil {
				known, listed = hint, began
			}
		}
		cancel()
		m.checkedClaims(ctx, next, began, err)
	}
}

// checkedClaims records the outcome of a look for claims.
func (m *Monitor) checkedClaims(ctx context.Context, next *replica.Epoch, began time.Time, err error) {
	m.update(func() {
		m.claimErr = err
		if err == nil {
			m.confirmed = routine.Later(m.confirmed, began)
		}
	})
	if next != nil {
		m.answer.Do(func() {
			m.successor <- next
			if next.Started.IsZero() {
				go func() { _ = m.p.Replica.Answer(ctx, next) }() // without it, only a failover waits less
			}
		})
	}
}

// sendHeartbeats does not wait for a slow renewal before it sends the next one.
func (m *Monitor) sendHeartbeats(ctx context.Context) {
	requests, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	var running sync.WaitGroup
	for pause := m.timing.Heartbeat; m.beatNow.Await(ctx, pause) && m.p.keeper.AwaitTurn(ctx) == nil; {
		began, steady, done := time.Now(), m.isSteady(), make(chan error, 1)
		running.Go(func() {
			err := m.renew(requests, steady)
			done <- err
			if steady && err == nil {
				m.renewIfSteadinessEnds(ctx)
			}
		})
		var overdue <-chan time.Time
		if m.p.FenceAfter > 0 {
			overdue = time.After(m.timing.Heartbeat)
		}
		select {
		case <-ctx.Done():
		case <-overdue:
			pause = 0
		case err := <-done:
			pause = m.heartbeatPeriod(steady) - time.Since(began)
			if err != nil {
				pause = replica.ClaimPoll
			}
		}
	}
	// A request that is cancelled at once could land after the final heartbeat.
	var final bool
	m.update(func() { final = m.state != replica.Running })
	if m.p.Lease.Err() != nil && !final {
		abort() // none follows, and the host must be quick to resume
	} else if m.p.FenceAfter > 0 {
		defer time.AfterFunc(failover.RequestLimit(m.p.keeper.Lease), abort).Stop()
	}
	running.Wait()
}

// renew writes a heartbeat. Unless that is steady, it also renews the bucket's lease.
func (m *Monitor) renew(ctx context.Context, steady bool) (err error) {
	request, cancel := m.connected(ctx)
	defer cancel()
	began := time.Now()
	var next *replica.Epoch
	if steady {
		err = m.p.keeper.Announce(request, m.steadyReport)
	} else {
		next, err = m.p.keeper.Renew(request, m.report)
	}
	var overtaken bool
	m.update(func() {
		if overtaken = err != nil && m.confirmed.After(began) && m.p.FenceAfter > 0 && !steady; !overtaken {
			m.beatErr = err
		}
		if err == nil {
			m.announced, m.stored = time.Now(), time.Now()
		}
		if err == nil && !steady {
			m.renewed = routine.Later(m.renewed, began)
		}
	})
	if m.p.FenceAfter > 0 && !overtaken && !steady {
		m.checkedClaims(ctx, next, began, err)
	}
	return err
}

// isCutOff reports whether heartbeats or uploads fail to reach the bucket.
func (m *Monitor) isCutOff() (cutOff bool) {
	m.update(func() {
		silent := m.beatErr != nil || m.claimErr != nil || time.Since(m.announced) > 2*m.timing.Heartbeat
		cutOff = silent || m.syncErr != nil && m.tracker.lag(time.Now()) > m.p.MaxLag
	})
	return cutOff
}

// verified returns the large files that the next run need not read again. It must find a corruption again.
func (m *Monitor) verified() (files []replica.Verified) {
	m.update(func() {
		if m.corruption == nil {
			files = m.auditor.Verified()
		}
	})
	return files
}

func (m *Monitor) heartbeat() replica.Heartbeat {
	through, _ := m.replicatedThrough()
	h, verified, streams := m.health(), m.verified(), m.files.streams()
	beat := m.BasicHeartbeat()
	beat.Through, beat.Lag, beat.Alarms, beat.Revision, beat.Verified, beat.Streams = through, h.Lag, h.Alarms, m.p.DB.Revision(), verified, streams
	return beat
}

// BasicHeartbeat has what does not depend on the writer.
func (m *Monitor) BasicHeartbeat() replica.Heartbeat {
	m.mu.Lock()
	defer m.mu.Unlock()
	return replica.Heartbeat{
		State: m.state, TXID: m.txid, Checkpoint: m.checkpointed, Supervised: m.p.Exec != "", Probation: m.probation,
		Period: m.timing.Heartbeat.Seconds(), Poll: m.timing.Poll.Seconds(), StopTimeout: m.p.StopTimeout.Seconds(),
	}
}

func (m *Monitor) health() health.Health {
	now := time.Now()
	h := m.healthAt(now)
	m.files.amend(&h, now)
	m.p.service.State(now).Amend(&h)
	if h.Writable && !m.p.isMember() && m.p.sender.Stalled() { // without a lease, the application is not paused
		h.Writable = false
		h.Alarms = slices.DeleteFunc(h.Alarms, func(a replica.Alarm) bool { return a.Name == alarm.SQLiteBucket || a.Name == alarm.SQLiteWriteLock })
		h.Raise(alarm.SQLiteBucket, errors.New("commits wait, because neither the bucket nor the standby answers: bring either back"))
	}
	return h
}

func (m *Monitor) healthAt(now time.Time) health.Health {
	pause := m.p.Lease.LastPause()
	paused := pause.Lasts()
	longPause := paused && m.p.Clock()-pause.Began > briefPause
	m.mu.Lock()
	defer m.mu.Unlock()
	blocked := m.blockedFor(now) // the commits of that time are unknown
	lag := max(m.tracker.lag(now), blocked)
	h := health.Health{
		Role: replica.RolePrimary, Epoch: m.Epoch.Number, TXID: m.txid, Lag: lag.Seconds(),
		Ready: m.audited && !m.tracker.through.IsZero(), Writable: m.state == replica.Running && m.p.Lease.Err() == nil && !paused && m.unwritable == nil,
	}
	timeout := replica.Heartbeat{Period: m.timing.Heartbeat.Seconds()}.Timeout()
	expected := m.state == replica.Running || m.claimErr != nil || m.beatErr != nil // the heartbeats of a stopping primary end
	if silence := max(now.Sub(m.confirmed), now.Sub(m.announced)); (silence > timeout || longPause) && expected && !m.p.isMember() {
		cause := cmp.Or(m.claimErr, m.beatErr, errors.New("the bucket does not answer"))
		if paused && m.state == replica.Running {
			cause = fmt.Errorf("the application is paused until the bucket renews its lease: %w", cause)
		}
		h.Raise(alarm.SQLiteBucket, cause)
	}
	if m.unwritable != nil {
		h.Raise(alarm.SQLiteUnwritable, m.unwritable)
	}
	m.usage.raise(&h, now)
	if lag > m.p.MaxLag && !m.tracker.carriesLargeChange(now, m.p.MaxLag) {
		cause := errors.New("no error was reported")
		switch {
		case blocked > 0:
			cause = errors.New("a read of the database waits for the disk")
		case now.Sub(m.starved) < lag:
			cause = errors.New("the host's CPU, disk or memory is too busy for the uploads")
		case m.txid == 0:
			cause = errors.New("the first snapshot is still being uploaded and verified")
		case now.Sub(m.moved) < m.p.MaxLag:
			cause = errors.New("the uploads make progress, but too slowly")
		}
		cause = cmp.Or(m.walErr, m.claimErr, m.syncErr, m.verifyErr, cause)
		if m.locked {
			cause = errors.New("Litestream's restart waits for a write transaction to end") //nolint:staticcheck // a name
		}
		h.Raise(alarm.SQLiteLag, fmt.Errorf("the commits of the last %s are not in the bucket: %w", lag.Round(time.Second), cause))
	}
	if err := cmp.Or(m.corruption, m.schemaErr); err != nil {
		h.Raise(alarm.SQLiteUnrestorable, fmt.Errorf("repair the primary's file, or roll back with `holdfast sqlite restore --to-time`: %w", err))
	} else if m.damage != nil {
		h.Raise(alarm.SQLiteUnrestorable, fmt.Errorf("a new snapshot is due: %w", m.damage))
	}
	return h
}
