package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	samplePeriod   = 50 * time.Millisecond
	claimPoll      = 200 * time.Millisecond
	verifyPeriod   = time.Second
	auditPeriod    = time.Minute
	requestTimeout = 5 * time.Second
	maxBackoff     = 5 * time.Minute // Litestream's
)

// monitor watches one epoch of a primary. Each job has its own goroutine, so a
// request that hangs cannot delay an alarm or the fence.
type monitor struct {
	p         *primary
	epoch     *replica.Epoch
	successor chan *replica.Epoch
	changed   chan struct{} // asks for a heartbeat
	stop      func()

	mu        sync.Mutex
	state     replica.State
	tracker   lagTracker
	txid      uint64
	verified  time.Time // when the bucket's files were last listed
	confirmed time.Time // when the epoch was last known to be the newest
	announced time.Time // when a heartbeat was last stored

	revision     int64  // of the database, when last read
	salt         uint64 // of the WAL just after that
	checkpointed int64  // a revision that the file has even without its WAL

	walErr, syncErr, claimErr, beatErr, auditErr error
}

func newMonitor(p *primary, e *replica.Epoch, txid uint64) *monitor {
	now := time.Now()
	return &monitor{
		p: p, epoch: e, txid: txid, state: replica.Running, confirmed: now, announced: now, checkpointed: p.checkpointed,
		successor: make(chan *replica.Epoch, 1), changed: make(chan struct{}, 1),
	}
}

func (m *monitor) run(ctx context.Context) {
	var jobs sync.WaitGroup
	jobs.Go(func() { every(ctx, samplePeriod, m.sample) })
	jobs.Go(func() { every(ctx, verifyPeriod, func() { _ = m.verify(ctx) }) }) // a failure shows as lag
	jobs.Go(func() { every(ctx, min(auditPeriod, m.p.Retention), func() { m.audit(ctx) }) })
	jobs.Go(func() { every(ctx, verifyPeriod, m.repairTables) })
	jobs.Go(func() { m.watchClaims(ctx) })
	jobs.Go(func() { m.sendHeartbeats(ctx) })
	jobs.Go(func() { m.forceUploads(ctx) })
	jobs.Wait()
}

func (m *monitor) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

func (m *monitor) setState(s replica.State) {
	m.update(func() { m.state = s })
	m.requestHeartbeat()
}

func (m *monitor) requestHeartbeat() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

func (m *monitor) sample() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.p.FenceAfter > 0 && now.Sub(m.confirmed) > m.p.FenceAfter {
		m.p.expire()
	}
	var wal dbfile.WALPosition
	wal, m.walErr = m.p.db.WAL()
	m.tracker.observe(wal, now)
}

// repairTables keeps the file recognisable after a crash, and lets Litestream checkpoint.
func (m *monitor) repairTables() {
	if _, err := m.p.db.WAL(); err != nil { // never write to a file that was moved or replaced
		return
	}
	if repaired, _ := m.p.db.Repair(); repaired { // the next call retries
		m.p.Log.Warn("recreated replication tables; exclude _holdfast and _litestream_* from migrations")
	}
}

// verify reads the last upload back from the bucket. It trusts nothing that Litestream says.
func (m *monitor) verify(ctx context.Context) error {
	if pin := m.p.pinnedAt.Load(); pin > 0 && uint64(m.p.lastStaged(m.epoch.Number).MaxTXID) > pin && m.p.pinnedAt.CompareAndSwap(pin, 0) {
		m.p.db.Unpin()
	}
	m.mu.Lock()
	began, txid, idle, first := time.Now(), m.txid, len(m.tracker.pending) == 0, m.tracker.through.IsZero()
	m.mu.Unlock()
	if idle {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	files, err := m.p.replica.Increments(ctx, replica.Position{Epoch: m.epoch.Number, TXID: txid})
	if err != nil || len(files) == 0 {
		return err
	}
	last := files[len(files)-1]
	header, err := m.p.replica.Header(ctx, last)
	if err != nil {
		return err
	}
	m.update(func() {
		if last.Max > m.txid {
			m.txid, m.verified = last.Max, began
			m.tracker.confirm(dbfile.PositionOf(header))
		}
	})
	if first {
		m.requestHeartbeat()
	}
	return nil
}

func (m *monitor) watchClaims(ctx context.Context) {
	var known string
	var listed time.Time
	var next *replica.Epoch
	for next == nil && wait.Sleep(ctx, claimPoll) {
		request, cancel := context.WithTimeout(ctx, requestTimeout)
		began := time.Now()
		hint, err := m.p.replica.Hint(request)
		if err == nil && (hint != known || began.Sub(listed) >= replica.HeartbeatInterval) {
			if next, err = m.p.replica.Successor(request, m.epoch); err == nil && next == nil {
				known, listed = hint, began
				m.update(func() { m.confirmed = began })
			}
		}
		cancel()
		m.update(func() { m.claimErr = err })
	}
	if next != nil {
		m.successor <- next
	}
}

func (m *monitor) sendHeartbeats(ctx context.Context) {
	for tick := time.Tick(replica.HeartbeatInterval); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case <-m.changed:
		}
		// stop does not cancel the request: it could then land after the final heartbeat.
		_ = m.writeHeartbeat(m.p.lease)
	}
}

func (m *monitor) writeHeartbeat(ctx context.Context) error {
	err := m.p.replica.WriteHeartbeat(ctx, m.epoch.Number, m.heartbeat())
	m.update(func() {
		if m.beatErr = err; err == nil {
			m.announced = time.Now()
		}
	})
	return err
}

func (m *monitor) heartbeat() replica.Heartbeat {
	marker, err := m.p.db.Marker()
	h := m.health()
	m.mu.Lock()
	defer m.mu.Unlock()
	if wal, walErr := m.p.db.WAL(); err == nil && walErr == nil {
		if wal.Salt != m.salt { // SQLite reuses a WAL only after a complete checkpoint
			m.checkpointed = max(m.checkpointed, m.revision)
		}
		m.revision, m.salt = marker.Revision, wal.Salt
	}
	return replica.Heartbeat{
		State: m.state, TXID: m.txid, Through: m.tracker.through, Lag: h.Lag, Revision: m.revision, Checkpoint: m.checkpointed,
		Supervised: m.p.Exec != "", FenceAfter: m.p.FenceAfter.Seconds(), Alarms: h.Alarms,
	}
}

// forceUploads drives Litestream at its start and after failures. Its own retries
// back off for about as long as the failure lasted.
func (m *monitor) forceUploads(ctx context.Context) {
	for began := time.Now(); m.p.syncLitestream(ctx) != nil && time.Since(began) < verifyPeriod; {
		if !wait.Sleep(ctx, samplePeriod) {
			return
		}
	}
	_ = m.verify(ctx)
	var until time.Time
	every(ctx, m.p.Interval, func() {
		began := time.Now()
		lag := time.Duration(m.health().Lag * float64(time.Second))
		if lag < m.p.Interval+2*verifyPeriod && began.After(until) {
			return
		}
		err := m.p.syncLitestream(ctx)
		m.update(func() { m.syncErr = err })
		if lag += time.Since(began); lag >= m.p.Interval+2*verifyPeriod {
			until = time.Now().Add(max(time.Until(until), min(lag, maxBackoff)))
		}
	})
}

// audit checks that the epoch can be restored, and deletes expired epochs.
func (m *monitor) audit(ctx context.Context) {
	deleted, err := m.p.replica.Prune(ctx, m.epoch, time.Now().Add(-m.p.Retention))
	if len(deleted) > 0 {
		m.p.Log.Info("deleted expired epochs", "epochs", deleted)
	}
	if err == nil || errors.Is(err, replica.ErrDamaged) {
		m.update(func() { m.auditErr = err })
	} else if ctx.Err() == nil {
		m.p.Log.Warn("cannot apply retention", "error", err)
	}
}

func (m *monitor) health() Health { return m.healthAt(time.Now()) }

func (m *monitor) healthAt(now time.Time) Health {
	m.mu.Lock()
	defer m.mu.Unlock()
	at := now
	if at.Sub(m.verified) < verifyPeriod*3/2 { // the wait for the next check is not lag
		at = m.verified
	}
	lag := m.tracker.lag(at)
	h := Health{
		Role: rolePrimary, Epoch: m.epoch.Number, TXID: m.txid, Lag: lag.Seconds(),
		ready: !m.tracker.through.IsZero(), writable: m.state == replica.Running,
	}
	if silence := max(now.Sub(m.confirmed), now.Sub(m.announced)); silence > replica.HeartbeatTimeout && h.writable {
		h.raise(replica.AlarmBucket, cmp.Or(m.claimErr, m.beatErr, errors.New("the bucket does not answer")))
	}
	if lag > m.p.MaxLag {
		cause := errors.New("no error was reported")
		if m.txid == 0 {
			cause = errors.New("the first snapshot is still being uploaded")
		}
		h.raise(replica.AlarmLag, fmt.Errorf("the commits of the last %s are not in the bucket: %w", lag.Round(time.Second), cmp.Or(m.walErr, m.claimErr, m.syncErr, cause)))
	}
	if m.auditErr != nil {
		h.raise(replica.AlarmUnrestorable, fmt.Errorf("restart the primary to upload a new snapshot: %w", m.auditErr))
	}
	return h
}
