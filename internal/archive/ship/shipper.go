// Package ship streams a primary's WAL from pg_wal into an archive.
// ../DESIGN.md says how the agent drives it.
package ship

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// Source is the primary whose WAL is shipped. Its methods must honour ctx.
type Source interface {
	// DurableLSN returns the end of the WAL that is flushed locally and that the
	// commit quorum holds in the shipper's epoch. It is called every interval.
	DurableLSN(ctx context.Context) (xlog.LSN, error)
	// SwitchWAL runs pg_switch_wal().
	SwitchWAL(ctx context.Context) error
}

// QuorumSource is a Source whose newest WAL may wait for standbys. A session that lowers
// synchronous_commit has its commit acknowledged meanwhile, so the wait counts as lag.
type QuorumSource interface {
	// WaitingSince returns the earliest time of a commit beyond the last DurableLSN, or zero.
	WaitingSince() time.Time
}

// Config describes one primary in one epoch.
type Config struct {
	Archive  *archive.Archive
	Source   Source
	Identity archive.Identity
	WALDir   string // pg_wal, with the history file of Timeline
	Timeline xlog.Timeline
	Epoch    uint64

	Interval     time.Duration // between tail uploads; default 250 ms
	IdleInterval time.Duration // the same while no client writes; default 1 minute
	// SwitchAfter is how long a client's write may stay in an unfinished
	// segment, where barman's tools cannot see it. The default is 5 minutes.
	SwitchAfter time.Duration
	// CheckInterval is the time between looks at an idle bucket. The default is archive.WriterCheck.
	CheckInterval time.Duration
	// Standing is asked before the first write. Nil stands for the zero value.
	Standing func(context.Context) archive.Standing
	// AwaitConfirmed blocks until the cluster confirms that this is still its primary, or ctx ends.
	// Until then, another history in the archive may be that of its successor. It may be nil.
	AwaitConfirmed func(context.Context)
	// PredecessorUntil is how long the primary before this one may go on, because it is cut off
	// and has yet to fence itself. Its answer is no sign of a copy.
	PredecessorUntil time.Time
	// Starts returns those that the cluster remembers. It may be nil.
	Starts func() []archiveapi.ColdStart
	// RolledBack is as in archive.LocalWAL.
	RolledBack []xlog.Timeline
	// Reports returns the damage that readers have found. It may be nil.
	Reports func() []archiveapi.DamageReport
	// Committed, if set, is offered the latest commit whenever the quorum holds new WAL.
	Committed func(archiveapi.ColdStart)
	// Began, if known, is where the server started. Committed is first offered a commit soon after it.
	Began xlog.LSN
	Log   *slog.Logger
}

// Status is a shipper's state. Positions are 0 until they are known.
type Status struct {
	Durable xlog.LSN // the source's highest answer
	Stored  xlog.LSN // the archive has the WAL up to here, apart from Gaps
	// Archived is the end of the stored complete segments. Every member that may
	// become primary must keep its WAL from here on.
	Archived xlog.LSN
	// Lag is the age of the oldest write that waits for upload, to within LagResolution.
	// While the source does not answer, it is at least the time since its last answer.
	Lag        time.Duration
	LastUpload time.Time
	CaughtUp   bool          // the WAL that the server had at the start has been stored
	Gaps       []archive.Gap // found by this shipper; each calls for a new base backup

	Admitted bool                   // this is the archive's writer
	Diverged *archiveapi.Divergence // why it must not be

	Err          error // why uploads fail, or nil
	FailingSince time.Time
	SourceErr    error // of the latest call of DurableLSN
}

// Shipper uploads the WAL of one primary in one epoch.
type Shipper struct {
	cfg   Config
	size  xlog.LSN // of a segment
	flush chan xlog.LSN
	doubt atomic.Bool // see awaitUpload

	auditing chan struct{} // a lock on auditor that a context can interrupt
	auditor  *archive.Auditor

	mu       sync.Mutex
	changed  chan struct{} // closed and replaced by update
	status   Status
	answered time.Time // when the source last did
	target   mark      // upload up to here
	pending  []mark    // targets that are not stored yet
	failedAt xlog.LSN  // the target when the last error happened

	unscheduled time.Time // when a write was seen that waits for the end of the interval
	waiting     time.Time // see QuorumSource
}

// mark is a position that is due for upload.
type mark struct {
	lsn        xlog.LSN
	seen       time.Time
	lastCommit time.Time
}

// New returns a shipper that has not started.
func New(cfg Config) *Shipper {
	cfg.Interval = cmp.Or(cfg.Interval, 250*time.Millisecond)
	cfg.IdleInterval = cmp.Or(cfg.IdleInterval, time.Minute)
	cfg.SwitchAfter = cmp.Or(cfg.SwitchAfter, 5*time.Minute)
	cfg.CheckInterval = cmp.Or(cfg.CheckInterval, archive.WriterCheck)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Shipper{cfg: cfg, size: xlog.LSN(cfg.Identity.SegmentSize), flush: make(chan xlog.LSN), auditing: make(chan struct{}, 1),
		changed: make(chan struct{}), answered: time.Now()}
}

// Run ships WAL until ctx ends, then returns nil. It retries every failure of
// the bucket or the source, and returns an error only if it cannot start.
func (s *Shipper) Run(ctx context.Context) error {
	dir, err := openWALDir(s.cfg)
	if err != nil {
		s.fail(err)
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.poll(ctx, dir) })
	for delay := minRetry; ; delay = min(2*delay, maxRetry) {
		err := s.upload(ctx, dir)
		if errors.Is(err, errResume) || ctx.Err() == nil && s.fail(err) {
			delay = minRetry
		}
		if d, ok := errors.AsType[*archiveapi.Divergence](err); ok {
			s.refuse(ctx, d)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(delay):
		}
	}
}

// Flush uploads the WAL up to durable now and waits until it is stored. The
// commit quorum must hold that WAL. PostgreSQL need not be running.
func (s *Shipper) Flush(ctx context.Context, durable xlog.LSN) error {
	select {
	case s.flush <- durable:
	case <-ctx.Done():
	}
	if _, _, err := s.await(ctx, func(st Status, _ mark) bool { return st.Stored >= durable }); err != nil {
		return errors.Join(err, s.Status().Err)
	}
	return nil
}

// Audit checks that a restore would reach all that is stored, and uploads again what the archive
// has lost. It waits until the shipper knows where the archive ends. See archive.Auditor.
func (s *Shipper) Audit(ctx context.Context, thorough bool) (archive.Audit, error) {
	select {
	case s.auditing <- struct{}{}:
		defer func() { <-s.auditing }()
	case <-ctx.Done():
		return archive.Audit{}, ctx.Err()
	}
	st, _, err := s.await(ctx, func(st Status, _ mark) bool { return st.Stored != 0 || st.Err != nil })
	if err = cmp.Or(err, st.Err); err != nil {
		return archive.Audit{}, err
	}
	if s.auditor == nil {
		dir, err := openWALDir(s.cfg)
		if err != nil {
			return archive.Audit{}, err
		}
		s.auditor = &archive.Auditor{Archive: s.cfg.Archive, Identity: s.cfg.Identity, History: dir.history, Epoch: s.cfg.Epoch, ReadWAL: dir.read,
			RolledBack: s.cfg.RolledBack}
	}
	if _, err := s.cfg.Archive.Claim(ctx, s.cfg.Identity); err != nil { // repairs must not go to an empty mount point
		return archive.Audit{}, err
	}
	if s.cfg.Starts != nil {
		s.auditor.Starts = s.cfg.Starts()
	}
	if s.cfg.Reports != nil {
		s.auditor.Reports = s.cfg.Reports()
	}
	found, err := s.auditor.Run(ctx, st.Archived, st.Stored, thorough)
	if errors.Is(found.Problem, archive.ErrOtherCluster) {
		s.update(func(*Status) { s.doubt.Store(true) })
		if !s.confirmed(ctx) {
			return archive.Audit{}, ctx.Err()
		}
	}
	return found, err
}

// Status returns the current state without waiting for any I/O.
func (s *Shipper) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.status
	st.Gaps = slices.Clone(st.Gaps)
	if len(s.pending) > 0 {
		st.Lag = time.Since(s.pending[0].seen)
	}
	for _, since := range []time.Time{s.unscheduled, s.waiting} {
		if !since.IsZero() {
			st.Lag = max(st.Lag, time.Since(since))
		}
	}
	if st.SourceErr != nil || time.Since(s.answered) > time.Second {
		st.Lag = max(st.Lag, time.Since(s.answered))
	}
	return st
}

// update runs change with s.mu held and wakes every await.
func (s *Shipper) update(change func(*Status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.status)
	for len(s.pending) > 0 && s.pending[0].lsn <= s.status.Stored {
		s.pending, s.status.CaughtUp = s.pending[1:], true
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *Shipper) await(ctx context.Context, ready func(Status, mark) bool) (Status, mark, error) {
	for ctx.Err() == nil {
		s.mu.Lock()
		st, target, changed := s.status, s.target, s.changed
		s.mu.Unlock()
		if ready(st, target) {
			return st, target, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return Status{}, mark{}, ctx.Err()
}

// fail records an error and reports whether it begins an outage.
func (s *Shipper) fail(err error) (first bool) {
	s.update(func(st *Status) {
		if first = st.Err == nil; first {
			st.FailingSince = time.Now()
		}
		st.Err, s.failedAt = err, s.target.lsn
	})
	if first {
		s.cfg.Log.Warn("cannot archive WAL", "error", err)
	}
	return first
}

// advance records progress. An outage ends once all that was due at its last
// error is stored, so that a bucket that only allows reads stays in error.
func (s *Shipper) advance(change func(*Status)) {
	var recovered bool
	s.update(func(st *Status) {
		change(st)
		st.Stored = max(st.Stored, st.Archived)
		if mutation.ArchiveOutageNeverEnds.Active() {
			return
		}
		if recovered = st.Err != nil && st.Diverged == nil && st.Stored >= s.failedAt && st.Archived >= s.failedAt.Floor(s.size); recovered {
			st.Err, st.FailingSince = nil, time.Time{}
		}
	})
	if recovered {
		s.cfg.Log.Info("WAL archiving resumed")
	}
}
