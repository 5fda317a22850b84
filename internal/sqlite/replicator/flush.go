package replicator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// FlushTimeout is how long the last upload may make no progress.
	FlushTimeout = 30 * time.Second
	flushLimit   = time.Hour
	syncPoll     = 2 * time.Millisecond
)

// rechecks are the listings that callers of Secure share.
type rechecks struct {
	shared routine.Shared
	last   time.Time // when one last succeeded; only the shared call uses it
}

// Secure returns once every earlier commit has been read back from the bucket, and the epoch can be restored.
// withFiles adds every other file that has been closed.
func (s *Set) Secure(ctx context.Context, withFiles bool) error {
	s.urgent.Add(1)
	defer s.urgent.Add(-1)
	recheck := func() error { return s.rechecks.shared.Do(ctx, s.recheckFiles) }
	if s.Status().Ready { // each later file is read back by its name
		recheck = routine.Start(recheck)
	}
	if err := s.directory.awaitSearch(ctx, withFiles); err != nil {
		return err
	}
	began := time.Now()
	s.hurry()
	err := wait.Until(ctx, syncPoll, func() bool {
		s.watcher.catchUp()
		status := s.Status()
		return status.Through.After(began) && status.Ready
	})
	if err == nil {
		err = recheck()
	}
	if err == nil && s.Status().Alarms.Has(alarm.SQLiteUnrestorable) {
		return replica.ErrDamaged
	}
	return err
}

// hurry has every commit so far uploaded without delay.
func (s *Set) hurry() {
	s.watcher.catchUp()
	for _, each := range s.streams() {
		each.hurry()
	}
	s.directory.recordSoon()
}

// recheckFiles lists the files again. Where that takes many requests, a recent result stands.
func (s *Set) recheckFiles() error {
	const filesPerRequest, fewDatabases, manyDatabases = 1000, 5, 100
	began, all := time.Now(), s.streams()
	if len(all) > manyDatabases { // the audit keeps checking them in turn
		return nil
	}
	extraRequests := (len(all) - 1) / fewDatabases
	for _, each := range all {
		extraRequests += each.state().fileCount / filesPerRequest
	}
	if began.Sub(s.rechecks.last) < time.Duration(min(extraRequests, 8))*s.Host.Timing().Audit {
		return nil
	}
	ctx, end := s.Requests.Begin(context.Background())
	defer end()
	ctx, cancel := context.WithTimeout(ctx, s.auditLimit())
	defer cancel()
	err := s.auditAll(ctx, true)
	if err == nil {
		s.rechecks.last = began
	}
	return err
}

// Flush marks the end of the databases, and uploads their last commits. It gives up after patience without progress.
// It calls changeEpoch in the place of the primary's main loop.
func (s *Set) Flush(patience time.Duration, changeEpoch func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), flushLimit)
	defer cancel()
	if s.root.isPostponed() {
		if err := changeEpoch(); err != nil {
			return fmt.Errorf("uploads have not begun: %w", err)
		}
	}
	marked := s.InPlace()
	if marked == nil {
		finished := s.directory.finish(ctx, patience)
		ended := s.root.exclusively(s.root.markEnd) // in any case
		marked = joinMarkErrors(finished, ended)
	} else if _, err := s.root.db.WAL(); err != nil || !errors.Is(marked, dbfile.ErrReplaced) {
		return marked
	}
	if errors.Is(marked, dbfile.ErrReplaced) {
		return errors.Join(marked, s.directory.salvage(ctx, patience))
	}
	return joinMarkErrors(s.awaitUploads(ctx, patience, changeEpoch), marked)
}

func (r *Replicator) isPostponed() bool {
	r.busy.Lock()
	defer r.busy.Unlock()
	return r.state == postponed
}

// markEnd also has the database's commits uploaded without delay. The caller holds r.busy.
func (r *Replicator) markEnd() error {
	if r.state == postponed {
		if err := r.restart(); err != nil {
			return fmt.Errorf("uploads have not begun: %w", err)
		}
	}
	s := r.stream.Load()
	defer s.uploadNow.Send()
	return r.pin.markEnd(s.id)
}

// LockOthers follows Flush, and keeps other programs from committing until the seal.
func (s *Set) LockOthers() {
	for _, r := range s.application() {
		if err := r.file.LockWrites(r.db); err != nil {
			r.file.Log.Warn("cannot keep other programs from writing", "error", err)
		}
	}
}

// FlushAgain uploads what was committed since Flush, if anything.
func (s *Set) FlushAgain(patience time.Duration, changeEpoch func() error) error {
	if s.hasLastCommits() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), flushLimit)
	defer cancel()
	return s.awaitUploads(ctx, patience, changeEpoch)
}

// hasLastCommits reports whether the end of the root's WAL has been read back. A catalog must name the end of each database's WAL.
func (s *Set) hasLastCommits() bool {
	for _, m := range s.directory.list() {
		wal, err := m.replicator.db.WAL()
		if err != nil || !s.directory.catalog.entry(m.replicator.name).WAL.Includes(wal) {
			return false
		}
	}
	root := s.root.stream.Load()
	var uploaded dbfile.WALPosition
	root.update(func() { uploaded = root.tracker.uploaded })
	wal, err := s.root.db.WAL()
	return err == nil && uploaded.Includes(wal)
}

// awaitUploads waits until every commit so far has been read back from the bucket, and checks that the epoch can be restored.
func (s *Set) awaitUploads(ctx context.Context, patience time.Duration, changeEpoch func() error) error {
	first, early := s.root.stream.Load(), func() error { return errors.ErrUnsupported }
	if s.Status().Ready { // each later file is read back by its name
		early = routine.Start(func() error { return s.checkRestorable(ctx) })
	}
	s.urgent.Add(1)
	defer s.urgent.Add(-1)
	for began, repaired := time.Now(), false; ctx.Err() == nil; wait.Sleep(ctx, 10*time.Millisecond) {
		s.hurry()
		root, status := s.root.stream.Load(), s.Status()
		done, damage := status.Through.After(began), root.damaged()
		if !done && time.Since(timemath.Later(began, status.Moved)) > patience {
			break
		}
		if done && damage == nil {
			if root == first && early() == nil {
				return nil
			}
			if damage = s.checkRestorable(ctx); !errors.Is(damage, replica.ErrDamaged) {
				return damage
			}
		}
		switch {
		case damage != nil:
			root.reportDamage(damage)
			if repaired || changeEpoch() != nil {
				return damage
			}
			repaired = true
		case wait.Received(s.needsEpoch):
			if err := changeEpoch(); err != nil {
				s.Host.Log.Error("cannot restart Litestream", "error", err)
			}
		}
	}
	remote := s.root.stream.Load().state()
	return errors.Join(fmt.Errorf("the upload made no progress for %s", patience), cmp.Or(remote.syncErr, remote.verifyErr))
}

// finish marks the end of every member. It fails if a database cannot be replicated. d may be nil.
func (d *directory) finish(ctx context.Context, patience time.Duration) error {
	if d == nil {
		return nil
	}
	d.scan(ctx, scanLast)
	err := joinMarkErrors(d.flushFiles(ctx, patience), markEnds(d.list()))
	for name, file := range d.waitingFiles() {
		err = joinMarkErrors(err, fmt.Errorf("%s is not replicated: %w", name, file.cause))
	}
	return cmp.Or(d.inPlace(), err)
}

func markEnds(members []*member) error {
	failures := make(chan error, len(members))
	routine.Each(parallelOpens, members, func(m *member) { failures <- m.replicator.exclusively(m.replicator.markEnd) })
	var err error
	for range members {
		if failure := <-failures; failure != nil {
			err = joinMarkErrors(err, failure)
		}
	}
	return err
}

// salvage uploads the last commits of the intact databases after another one was lost.
// The catalog keeps that one at its last upload, so the directory's lag does not fall. d may be nil.
func (d *directory) salvage(ctx context.Context, patience time.Duration) error {
	if d == nil {
		return nil
	}
	d.scan(ctx, scanLast)
	intact := slices.DeleteFunc(slices.Clone(d.list()), func(m *member) bool {
		m.replicator.checkOverwritten()
		_, err := m.replicator.db.WAL()
		return err != nil
	})
	_ = markEnds(intact) // without the marks, their commits are uploaded all the same
	for began := time.Now(); wait.Sleep(ctx, 10*time.Millisecond); {
		d.set.watcher.catchUp()
		if d.hasUploaded(intact, began) {
			return nil
		}
		if time.Since(timemath.Later(began, d.set.Status().Moved)) > patience {
			break
		}
	}
	return fmt.Errorf("the upload of the intact databases made no progress for %s", patience)
}

// hasUploaded reports whether the catalog in the bucket names every commit that members made before a time.
func (d *directory) hasUploaded(members []*member, before time.Time) bool {
	for _, m := range members {
		if through := m.replicator.stream.Load().replicatedThrough(); !through.After(before) {
			return false
		}
	}
	uploaded := d.set.root.stream.Load().replicatedThrough()
	return d.catalog.isUploaded(d.survey(time.Now()).entries, uploaded)
}
