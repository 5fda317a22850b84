package replicator

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// samplePeriod is the time between two samples of a database that is awake.
const samplePeriod = 50 * time.Millisecond

// keepSampling polls a database only while that changes. After a sample without a change, it leaves it to the watcher.
func (s *stream) keepSampling(ctx context.Context) {
	for pause := time.Duration(0); ctx.Err() == nil; pause = samplePeriod {
		if s.isAsleep() {
			s.sampleNow.Await(ctx, routine.Forever)
		} else if !wait.Sleep(ctx, pause) {
			return
		}
		s.replicator.checkOverwritten()
		if s.sample() {
			s.fallAsleep()
		}
	}
}

func (s *stream) isAsleep() (asleep bool) {
	s.update(func() { asleep = s.local.asleep })
	return asleep
}

// fallAsleep succeeds if a sample after the start of the watch finds no change and no writer. Any later commit then causes an event.
func (s *stream) fallAsleep() {
	var stirs uint64
	s.update(func() { stirs = s.local.stirs })
	if s.replicator.path.end == nil || s.replicator.set.watcher.watchOnce(s.replicator.file.Path, s.stir) != nil { // the polls go on
		return
	}
	s.replicator.checkOverwritten()
	isCalm := s.sample()
	s.update(func() { s.local.asleep = isCalm && s.local.stirs == stirs })
}

// stir wakes the database's jobs, because its files may have changed.
func (s *stream) stir() {
	s.update(s.wake)
	s.tendNow.Send()
}

// wake is called before the watcher counts as caught up with the cause. The caller holds s.mu.
func (s *stream) wake() {
	s.local.stirs++
	s.local.unread = true
	if !s.local.asleep {
		return
	}
	s.tracker.through = s.through()
	s.local.asleep = false
	s.sampleNow.Send()
	s.replicator.set.noteActivity()
}

// sample reads the position of the last commit, and reports whether nothing has happened since the last call.
// It holds s.mu only before and after the read.
func (s *stream) sample() (isCalm bool) {
	s.sampling.Lock()
	defer s.sampling.Unlock()
	r, local := s.replicator, &s.local
	began, revision := time.Now(), r.db.Revision()
	var writerIsQuiet bool
	s.update(func() { local.reading, writerIsQuiet = began, local.usage.writerIsQuiet() })
	writer := r.db.Writer() // first: the commit of a writer that ends after this is in the WAL that is read next
	hasWriter := writer.Open || r.db.IsBusy()
	wal, err := r.db.WAL()
	if r.set.Primary.IsPaused() { // the application cannot end its transaction
		writer = dbfile.Transaction{}
	}
	busy := writerIsQuiet && child.HasThreadIn(writer.PID, child.WaitsForHost, child.Running)
	if err != nil {
		r.set.noteTrouble()
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	changed := wal != s.tracker.end
	isCalm = err == nil && !changed && !hasWriter
	if !isCalm {
		s.wake()
	}
	if changed {
		s.tendNow.Send()
	}
	local.reading, local.walErr = time.Time{}, err
	s.tracker.observe(wal, began)
	if len(s.tracker.pending) > 0 {
		s.planNow.Send()
	}
	local.usage.observeWriter(writer, wal, busy, began)
	local.usage.observe(wal, s.tracker.carriesLargeChange(began, r.set.Host.MaxLag), began)
	if err != nil {
		return false
	}
	if wal.Salt != local.salt { // SQLite reuses a WAL only after a complete checkpoint
		local.checkpointed = max(local.checkpointed, local.revision)
	}
	local.revision, local.salt = revision, wal.Salt
	return isCalm
}

// blockedFor returns how long a sample has waited for the disk, or 0 if that is not long. The commits of that time are unknown.
// The caller holds s.mu.
func (s *stream) blockedFor(now time.Time) time.Duration {
	if s.local.reading.IsZero() || now.Sub(s.local.reading) < time.Second {
		return 0
	}
	return now.Sub(s.local.reading)
}
