package shipping

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// Source reads the commits of a primary's files. It is safe for concurrent use.
type Source interface {
	// Begin has the commits from now on appended to s. It may be called again until it succeeds.
	Begin(s *Session) error
	// Poll appends the commits that have passed no gate. It reports whether more may follow without a call of Sender.PollSoon.
	Poll(s *Session) (isBusy bool)
	// Record appends the commit that w ends, if any, and says what the write must wait for. s is nil without a standby.
	Record(s *Session, w gate.Write) Ticket
	// Settled returns the last record up to which other connections can see every commit.
	// ok is false while a commit that was under way at Begin may be missing.
	Settled(s *Session) (sequence uint64, ok bool)
	// Flush makes every commit durable on this host.
	Flush() error
}

// Ticket is what a write waits for.
type Ticket struct {
	// Sequence is the last record of its commit, or failover.Uncovered. It is 0 if the write need not wait.
	Sequence uint64
	Done     func() // is called after the wait; optional
}

// Config is what a Sender needs of its primary.
type Config struct {
	Replica   *replica.Replica
	Clock     failover.Clock
	Log       *slog.Logger
	Instance  string
	Lease     failover.Holder
	LinkLease time.Duration
	// Secure returns a position in the bucket that has every earlier commit.
	Secure func(context.Context) (replica.Position, error)
	// RequireNoClaim lists the claims.
	RequireNoClaim func(context.Context) error
	// Replace has the bucket's data replaced by a snapshot in a new epoch, and returns the epoch that is to be left.
	Replace func(*commitlog.Disagreement) (epoch uint64)
	// Accept returns once a host may become the standby, which none may beside a lone primary.
	Accept func(context.Context) error
	// Epoch returns the number of the current epoch.
	Epoch func() uint64
	// Changed is called when the result of Describe may have.
	Changed func()
}

// Sender is the primary's end, for one run. It stands between the Keeper and the lease. It is safe for concurrent use.
type Sender struct {
	Config
	recordNow, pollNow routine.Signal
	recordKey          failover.Instant // only one goroutine at a time writes records
	probes             int              // and sends these
	jobs               sync.WaitGroup
	lookups            chan struct{} // a lock for reading a stranger's report

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu        sync.Mutex
	quorum    failover.Quorum
	until     failover.Instant
	source    Source
	life      context.Context // nil until Start
	end       func()
	admitting context.Context // from Start until Stop
	stop      func()
	session   *Session
	changed   chan struct{} // is closed and replaced
	stopped   bool          // no further commit may pass
	gaps      [2]error      // by Safeguard
	ungated   uint64
	bypassed  time.Time         // when the last ungated commit was found
	disputed  map[string]uint64 // the epoch in which each log was reported, by its ID
	keys      map[string]string // of the standbys, by node
	steady    replica.Position  // see SetSteady
	wanted    vacancy
}

// vacancy keeps the session free for a better standby, for which the last one was ended.
type vacancy struct {
	rank  Rank
	until failover.Instant
}

// NewSender returns a sender that only passes the lease on.
func NewSender(c Config) *Sender {
	return &Sender{
		Config: c, quorum: failover.Quorum{Lease: c.LinkLease}, recordNow: routine.NewSignal(), pollNow: routine.NewSignal(), lookups: make(chan struct{}, 1),
		changed: make(chan struct{}), keys: map[string]string{}, disputed: map[string]uint64{}, end: func() {}, stop: func() {},
	}
}

// Reset stores that there is no standby. It must precede the run's first heartbeat and its listing of the claims.
func (s *Sender) Reset(ctx context.Context) error { return s.write(ctx, replica.Standby{}) }

// Start accepts standbys. Without a source, it only tells them that a primary runs.
func (s *Sender) Start(source Source) {
	life, end := context.WithCancel(context.Background())
	admitting, stop := context.WithCancel(life)
	s.update(func() { s.life, s.end, s.admitting, s.stop, s.source = life, end, admitting, stop, source })
	if source == nil {
		return
	}
	s.jobs.Go(func() { routine.Every(life, failover.PingPeriod, s.tick) })
	s.jobs.Go(func() { s.keepRecord(life) })
}

// Admitting returns a context that ends with Stop, or nil before Start.
func (s *Sender) Admitting() (ctx context.Context) {
	s.locked(func() { ctx = s.admitting })
	return ctx
}

// Stop ends the shipping, after which no commit passes. The standby keeps hearing from this host until Close.
func (s *Sender) Stop() {
	s.update(func() {
		s.stopped = true
		s.stop()
	})
}

// spawn starts a job that Close waits for, unless that was called.
func (s *Sender) spawn(job func()) {
	s.locked(func() {
		if s.life.Err() == nil {
			s.jobs.Go(job)
		}
	})
}

// Disconnect ends the link, so that the standby may take over. It leaves the record in the bucket as it is, and waits for no disk.
func (s *Sender) Disconnect() {
	s.Stop()
	s.update(func() { s.end() })
}

// Close is Disconnect, and returns once the files are no longer read.
func (s *Sender) Close() {
	s.Disconnect()
	s.jobs.Wait()
}

// update applies a change, and then whatever the quorum makes of it.
func (s *Sender) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	if s.session != nil && s.quorum.Standby().Log != s.session.standby.Log {
		s.session.end()
		s.session = nil
	}
	if until := s.quorum.Until(); until != s.until {
		s.until = until
		s.Lease.Shorten(until)
		s.Lease.Renew(until)
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// locked runs what the quorum and the waiters need not learn of.
func (s *Sender) locked(look func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	look()
}

// await waits until done, which runs under s.mu. It reports false if ctx ends first.
func (s *Sender) await(ctx context.Context, done func() bool) bool {
	for {
		s.mu.Lock()
		ok, changed := done(), s.changed
		s.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// Renew implements failover.Holder.
func (s *Sender) Renew(until failover.Instant) { s.update(func() { s.quorum.Renewed(until) }) }

// Shorten implements failover.Holder.
func (s *Sender) Shorten(until failover.Instant) { s.update(func() { s.quorum.Shortened(until) }) }

// AwaitLease returns the session, which is nil without a standby, once the lease lets a write pass. That holds
// the programs that no guard pauses. It reports false if no write may pass again.
func (s *Sender) AwaitLease() (session *Session, mayPass bool) {
	s.await(context.Background(), func() bool {
		session, mayPass = s.session, !s.stopped
		return s.stopped || s.until == 0 || s.Clock() < s.until
	})
	return session, mayPass
}

// PollSoon says that the source may have new commits. It never waits.
func (s *Sender) PollSoon() { s.pollNow.Send() }

// HasSession reports whether a standby is connected, or the bucket may name one.
func (s *Sender) HasSession() (has bool) {
	s.locked(func() { has = s.session != nil || s.quorum.Stored().Log != "" })
	return has
}

// Confirm returns once the standby, if there is one, has every commit so far. It reports false if ctx or the run ends first.
func (s *Sender) Confirm(ctx context.Context) bool {
	var session *Session
	s.locked(func() { session = s.session })
	if session == nil {
		return true
	}
	s.source.Poll(session)
	return session.awaitWithin(ctx, session.Sent())
}

// Safeguard is a condition for a current standby.
type Safeguard int

// The safeguards.
const (
	Gate     Safeguard = iota // every commit of the application waits at the gate
	Coverage                  // every database is replicated
)

// Protect records why a safeguard does not hold, or nil if it does. The first reason stands until then.
func (s *Sender) Protect(safeguard Safeguard, gap error) {
	var news bool
	s.locked(func() { news = (gap == nil) != (s.gaps[safeguard] == nil) })
	if !news {
		return
	}
	s.update(func() {
		s.gaps[safeguard] = gap
		s.quorum.Protect(s.gap() == nil)
	})
	s.recordNow.Send()
	s.Changed()
	if gap != nil && !errors.Is(gap, ErrAsynchronous) {
		s.Log.Warn("commits cannot wait for a standby, so none takes over by itself", "reason", gap)
	}
}

// gap returns why commits cannot wait for a standby, or nil. The caller holds s.mu.
func (s *Sender) gap() error { return cmp.Or(s.gaps[:]...) }

// ErrAsynchronous is the gap that the user has chosen.
var ErrAsynchronous = errors.New("it runs with --async")

// Describe adds the state of the session to a heartbeat's link.
func (s *Sender) Describe(l *replica.Link) {
	s.locked(func() {
		l.Version = wireVersion
		l.Standby, l.Ungated, l.Renewal = s.quorum.Stored(), s.ungated, s.LinkLease.Seconds()
		if s.session != nil && s.session.standby.Log == l.Standby.Log {
			l.Confirmed = s.session.confirmed
		}
		if gap := s.gap(); gap != nil {
			l.Unprotected = gap.Error()
		}
	})
}

// HasCurrentStandby reports whether the bucket is known to name one.
func (s *Sender) HasCurrentStandby() (current bool) {
	s.locked(func() { current = s.quorum.Stored().Current })
	return current
}

// MayHaveCurrentStandby reports whether a claimant could read that there is one.
func (s *Sender) MayHaveCurrentStandby() (may bool) {
	s.locked(func() { may = s.session != nil && !s.quorum.Released(s.session.standby.Log, failover.Uncovered) })
	return may
}

// HasCommitAwaitingRecord reports whether a commit waits, and failover.Quorum.AwaitsRecord holds.
func (s *Sender) HasCommitAwaitingRecord() (has bool) {
	s.locked(func() { has = s.session != nil && s.session.waiting.Load() > 0 && s.quorum.AwaitsRecord() })
	return has
}

// Stalled is failover.Quorum.Stalled.
func (s *Sender) Stalled() (stalled bool) {
	s.locked(func() { stalled = s.quorum.Stalled() })
	return stalled
}

func (s *Sender) tick() {
	s.update(func() {
		s.quorum.Tick()
		if s.session != nil {
			s.session.pingDue = true
			s.session.sendNow.Send()
		}
	})
	s.recordNow.Send()
}

// keepRecord stores each record that the quorum asks for.
func (s *Sender) keepRecord(ctx context.Context) {
	for s.recordNow.Await(ctx, time.Hour) {
		var record, before replica.Standby
		var due bool
		var cause error
		s.probe(ctx)
		s.update(func() { record, due = s.quorum.Next() })
		if !due || s.store(ctx, record) != nil { // the next tick tries again
			continue
		}
		s.awaitBucketLease(ctx)
		s.update(func() {
			if s.session != nil {
				before, cause = s.session.told, cmp.Or(s.session.cause, s.gap())
				s.session.told, s.session.pingDue = record, true
				s.session.sendNow.Send()
			}
			s.quorum.Confirm(record)
		})
		s.Changed()
		s.recordNow.Send()
		key := s.recordKey
		s.jobs.Go(func() { s.tidy(ctx, before, record, cause, key) })
	}
}

// awaitBucketLease gives a steady primary time to renew that lease, which counts as soon as the standby is given up.
func (s *Sender) awaitBucketLease(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, replica.WriteSpacing)
	defer cancel()
	s.await(ctx, func() bool { return !s.quorum.GivingUp() || s.quorum.HasBucketLease(s.Clock()) })
}

// probe asks the bucket for an answer if the quorum needs one. After a failure, the next tick tries again.
func (s *Sender) probe(ctx context.Context) {
	var needed bool
	s.locked(func() { needed = s.quorum.NeedsProbe() })
	if !needed {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 4*replica.RequestTimeout)
	defer cancel()
	s.probes++ // writes to one key are spaced
	if mutation.StandbyIsGivenUpUnlisted.Active() || s.Replica.Probe(ctx, fmt.Sprint("link-", s.probes%8)) == nil {
		s.update(s.quorum.Probed)
	}
}

// store flushes first, because a host that has given its standby up leads again after a reboot, with only what its disk has.
func (s *Sender) store(ctx context.Context, record replica.Standby) error {
	if record.Log != "" && !record.Current && !mutation.StandbyIsGivenUpUnflushed.Active() {
		_ = s.source.Flush() // a disk that fails is no reason to wait for a dead standby
	}
	ctx, cancel := context.WithTimeout(ctx, 4*replica.RequestTimeout)
	defer cancel()
	if err := s.write(ctx, record); err != nil || mutation.StandbyIsGivenUpUnlisted.Active() {
		return err
	}
	return s.RequireNoClaim(ctx)
}

// write relies on the clock to order the records of an instance, which lives within one boot.
func (s *Sender) write(ctx context.Context, record replica.Standby) error {
	s.recordKey = max(s.recordKey+1, s.Clock())
	if mutation.StandbyRecordsShareAKey.Active() {
		s.recordKey = 1
	}
	return s.Replica.WriteStandby(ctx, s.Instance, s.recordKey, record)
}

// tidy logs a change and deletes the earlier records. Commits do not wait for it.
func (s *Sender) tidy(ctx context.Context, before, record replica.Standby, cause error, key failover.Instant) {
	switch {
	case record.Current && !before.Current:
		s.Log.Info("commits wait for a standby", "host", record.Host)
	case before.Current && !record.Current && cause != nil:
		s.Log.Warn("going on without the standby", "host", before.Host, "reason", cause)
	case before.Current && !record.Current:
		s.Log.Warn("going on without the standby", "host", before.Host, "reason", "it does not confirm commits")
	}
	_ = s.Replica.DeleteStandbys(ctx, s.Instance, key) // otherwise the next change deletes them
}
