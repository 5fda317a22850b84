package replicator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Count is how much of a stream is in the bucket.
type Count struct {
	ReadBack uint64 // the last TXID that counts as replicated
	Reported uint64 // the last one that Litestream says it has uploaded
	// Closed says that another stream may be about to follow. An upload that is found
	// from then on may have arrived after that one's parent was fixed, so it does not count.
	Closed bool
}

// Advance counts an upload that was read back, and reports whether it did.
func (c *Count) Advance(txid uint64) bool {
	if txid <= c.ReadBack || c.Closed {
		return false
	}
	c.ReadBack = txid
	return true
}

// Position returns the last transaction that is known to have reached the bucket.
func (c *Count) Position() uint64 { return max(c.ReadBack, c.Reported) }

// stream is one Litestream replica of a database. That of a set's root is the epoch itself.
// Each job has its own goroutine, so a request or a read that hangs cannot delay an alarm.
type stream struct {
	replicator *Replicator
	id         *replica.Epoch // the epoch, or what stands for one in a member's marker
	epoch      uint64         // in which it lies
	replica    *replica.Replica
	auditor    *replica.Auditor
	stop       func() // ends the jobs
	// mayPoint says that it may begin with a pointer to a base.
	mayPoint bool

	sampleNow, uploadNow, planNow, verifyNow, tendNow routine.Signal

	sampling sync.Mutex // keeps the samples in order
	audit    auditState

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu      sync.Mutex
	tracker lagTracker
	local   localState
	remote  remoteState
}

// localState is what the samples say about the database.
type localState struct {
	// asleep says that the last sample still holds, because the watcher would report any change.
	asleep bool
	stirs  uint64 // counts the reasons to wake up
	// unread says that it has been awake since Set.TakeActive last named it.
	unread  bool
	reading time.Time // when the sample that is under way began; zero if none is

	revision     int64  // of the database, when last read
	salt         uint64 // of the WAL just after that
	checkpointed int64  // a revision that the file has even without its WAL

	locked    bool // Litestream's restart waits for another program's write transaction
	usage     usage
	walErr    error
	schemaErr error
}

// remoteState is what is known about the stream in the bucket.
type remoteState struct {
	count     Count
	audited   bool      // the files up to count.ReadBack have been verified
	uploading bool      // for longer than usual
	fileCount int       // in the last listing for a sync
	pointer   *pointer  // until it is stored
	moved     time.Time // when a long transfer last made progress
	starved   time.Time // when Litestream last stood still for want of CPU, disk or memory
	inspected time.Time // when a snapshot's structure was last checked

	syncErr, verifyErr error
	damage             error // of the replica; it never ends
	corruption         error // of the database itself
}

// newStream returns an empty stream in an epoch.
func (r *Replicator) newStream(id *replica.Epoch, epoch uint64) *stream {
	s := &stream{
		replicator: r, id: id, epoch: epoch, replica: r.set.Host.Replica, stop: func() {},
		sampleNow: routine.NewSignal(), uploadNow: routine.NewSignal(), planNow: routine.NewSignal(), verifyNow: routine.NewSignal(), tendNow: routine.NewSignal(),
		local: localState{checkpointed: r.checkpointed}, remote: remoteState{audited: true},
	}
	if r.name != "" {
		s.replica = s.replica.Streams(epoch)
	}
	s.trust(nil)
	return s
}

// trust has a stream that has not started take the files of an earlier run or of its base as verified.
func (s *stream) trust(verified []replica.Verified) {
	s.auditor = s.replica.Auditor(s.id.Number, verified)
	s.auditor.Inspect = s.inspect
}

// resumeAfter has a stream that has not started continue after an upload of an earlier run.
func (s *stream) resumeAfter(txid uint64, verified []replica.Verified, wasLocked bool) {
	s.trust(verified)
	s.mayPoint, s.remote.audited = true, false
	s.remote.count.ReadBack = txid
	s.local.usage.inherited = wasLocked
	s.tracker.confirm(s.replicator.pin.uploaded) // without a new commit, no upload would say how much of the WAL is in the bucket
	s.replicator.file.Dir.RemoveInspections(s.id.Number)
}

func (s *stream) run(ctx context.Context) {
	var jobs sync.WaitGroup
	for _, job := range []func(context.Context){s.keepSampling, s.keepUploading, s.keepVerifying, s.keepTending} {
		jobs.Go(func() { job(ctx) })
	}
	s.replicator.set.auditNow.Send()
	jobs.Wait()
}

func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// state returns a copy of what is known about the bucket.
func (s *stream) state() remoteState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.remote
}

func (s *stream) position() uint64 {
	count := s.state().count
	return count.Position()
}

func (s *stream) damaged() error        { return s.state().damage }
func (s *stream) close()                { s.update(func() { s.remote.count.Closed = true }) }
func (s *stream) setLocked(locked bool) { s.update(func() { s.local.locked = locked }) }

// recordProgress notes that a long transfer has moved on. The caller holds s.mu.
func (s *stream) recordProgress(now time.Time) {
	s.remote.moved = now
	s.tracker.progress(now)
}

// through returns the time before which every commit is in the bucket. The caller holds s.mu.
func (s *stream) through() time.Time {
	if s.local.asleep && len(s.tracker.pending) == 0 {
		return timemath.Later(s.tracker.through, s.replicator.set.watcher.caughtUp())
	}
	return s.tracker.through
}

// replicatedThrough is through for a caller without s.mu.
func (s *stream) replicatedThrough() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.through()
}

// hurry has the commits that may not be in the bucket uploaded without delay.
func (s *stream) hurry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.local.asleep || len(s.tracker.pending) > 0 {
		s.uploadNow.Send()
	}
}

// reportDamage is requestRepair for damage in the bucket, of which it also tells.
func (s *stream) reportDamage(err error) {
	if s.requestRepair(err) {
		s.replicator.set.Host.Notices.FoundDamage(err)
	}
}

// requestRepair raises the alarm and asks for a new stream. It reports whether it is the first to do so.
func (s *stream) requestRepair(cause error) (first bool) {
	s.update(func() {
		first = s.remote.damage == nil
		s.remote.damage = cmp.Or(s.remote.damage, cause)
	})
	if first {
		s.replicator.set.Primary.Changed()
		s.replicator.stepNow.Send()
	}
	return first
}

// verified returns the large files that the next run need not read again. It must find a corruption again.
func (s *stream) verified() []replica.Verified {
	if s.state().corruption != nil {
		return nil
	}
	return s.auditor.Verified()
}

// status reads only memory.
func (s *stream) status(now time.Time) Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	maxLag, remote := s.replicator.set.Host.MaxLag, &s.remote
	status := Status{
		TXID: remote.count.ReadBack, Lag: max(s.tracker.lag(now), s.blockedFor(now)), Through: s.through(), Moved: remote.moved,
		Ready: remote.audited && !s.tracker.through.IsZero(), Damaged: remote.damage != nil,
		UploadsFail: remote.syncErr != nil && s.tracker.lag(now) > maxLag, largeChange: s.tracker.carriesLargeChange(now, maxLag),
	}
	s.local.usage.raise(&status.Alarms, now)
	if status.Lag > maxLag && !status.largeChange {
		status.Alarms.Raise(alarm.SQLiteLag, lagError(status.Lag, s.explainLag(status.Lag, now)))
	}
	if err := cmp.Or(remote.corruption, s.local.schemaErr); err != nil {
		status.Alarms.Raise(alarm.SQLiteUnrestorable, fmt.Errorf("repair the primary's file, or roll back with `holdfast sqlite restore --to-time`: %w", err))
	} else if remote.damage != nil {
		status.Alarms.Raise(alarm.SQLiteUnrestorable, fmt.Errorf("a new snapshot is due: %w", remote.damage))
	}
	return status
}

func lagError(lag time.Duration, cause error) error {
	return fmt.Errorf("the commits of the last %s are not in the bucket: %w", lag.Round(time.Second), cmp.Or(cause, errors.New("no error was reported")))
}

// explainLag returns nil if no cause is known. The caller holds s.mu.
func (s *stream) explainLag(lag time.Duration, now time.Time) error {
	set := s.replicator.set
	switch reported := cmp.Or(s.local.walErr, set.Primary.BucketErr(), s.remote.syncErr, s.remote.verifyErr); {
	case s.local.locked:
		return errors.New("Litestream's restart waits for a write transaction to end") //nolint:staticcheck // a name
	case reported != nil:
		return reported
	case s.blockedFor(now) > 0:
		return errors.New("a read of the database waits for the disk")
	case now.Sub(s.remote.starved) < lag:
		return errors.New("the host's CPU, disk or memory is too busy for the uploads")
	case s.remote.count.ReadBack == 0:
		return errors.New("the first snapshot is still being uploaded and verified")
	case now.Sub(s.remote.moved) < set.Host.MaxLag:
		return errors.New("the uploads make progress, but too slowly")
	}
	return nil
}
