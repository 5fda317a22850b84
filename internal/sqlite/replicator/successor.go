package replicator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// This file notices a file that takes the place of a database, and keeps the two apart. The primary then decides which one counts.

// pathWatch is what a Replicator knows about the file at its path.
type pathWatch struct {
	end        func()      // of the watch; nil without one
	isDue      atomic.Bool // a look has yet to begin
	isReopened atomic.Bool // a program has opened the file since the last write to it

	mu        sync.Mutex
	successor *Successor // nil until there is one

	looking  routine.Lock // is held over a look after an event or for Litestream, and guards isClosed
	isClosed bool
}

// Successor is a file that has taken the place of a database.
type Successor struct {
	Path string
	At   time.Time
	// IsInUse says that a program may have it open together with the old WAL.
	IsInUse bool

	replicator *Replicator
	end        dbfile.WALPosition // of the old database
	wasUsed    bool               // the old database, by another program
	isMixed    bool               // it has overwritten a file that a program had open
}

// watchPath leaves it to the polls if the kernel refuses.
func (r *Replicator) watchPath() {
	r.path.looking = routine.NewLock()
	r.path.end, _ = r.set.watcher.watchPath(r.file.Path, func(mask uint32) {
		if mask&(unix.IN_OPEN|unix.IN_MODIFY) != 0 {
			r.path.isReopened.Store(mask&unix.IN_OPEN != 0)
		}
		s := r.stream.Load()
		if s == nil || mask == unix.IN_OPEN {
			return
		}
		s.stir()
		if !r.path.isDue.Swap(true) {
			go func() {
				r.path.looking.Lock()
				defer r.path.looking.Unlock()
				r.path.isDue.Store(false)
				if !r.path.isClosed {
					r.checkOverwritten()
				}
			}()
		}
	})
}

// checkUpload is Litestream's Spec.Check.
func (r *Replicator) checkUpload() error {
	r.path.looking.Lock()
	defer r.path.looking.Unlock()
	if r.path.isClosed {
		return fmt.Errorf("check %s: %w", r.file.Path, os.ErrClosed)
	}
	r.checkOverwritten()
	if _, err := r.db.WAL(); errors.Is(err, dbfile.ErrReplaced) {
		return err
	}
	return nil
}

// checkOverwritten looks for broken journals and for a copy over the open file, which it records for the next start, and for another file at its path.
// After the last two, Litestream must stop, because its checkpoint would mix both databases.
func (r *Replicator) checkOverwritten() {
	r.db.CheckOverwritten()
	if _, err := r.db.WAL(); !errors.Is(err, dbfile.ErrReplaced) {
		return
	}
	if r.db.HasBrokenJournals() {
		r.file.RecordOverwrite()
	}
	if !r.db.HasSuccessor() {
		return
	}
	r.reportStall(dbfile.ErrReplaced)
	r.noteSuccessor()
	if r.db.Overwritten() {
		r.file.RecordOverwrite()
	}
}

func (r *Replicator) noteSuccessor() {
	r.path.mu.Lock()
	defer r.path.mu.Unlock()
	if r.path.successor != nil || r.isCatalog() {
		return
	}
	s := &Successor{Path: r.file.Path, At: time.Now(), replicator: r, wasUsed: len(r.db.OtherUsers(int(r.lastPID.Load()))) > 0}
	r.set.watcher.catchUp() // afterwards, so that it has the open of each of those programs
	s.isMixed = r.db.Overwritten() && s.wasUsed && !r.path.isReopened.Load()
	if !s.isMixed {
		s.end, s.IsInUse = r.db.Detach(s.wasUsed && !r.set.isMembersFile(r.file.Path, r))
		s.IsInUse = s.IsInUse || s.wasUsed && r.db.Overwritten()
	}
	r.path.successor = s
}

// isMembersFile reports whether another database's file is at a path. To open and close that would drop its locks.
func (s *Set) isMembersFile(path string, except *Replicator) bool {
	info, err := os.Stat(path)
	return err == nil && slices.ContainsFunc(s.application(), func(r *Replicator) bool { return r != except && r.db.Is(info) })
}

// Successors returns the files at the paths of the lost databases, if each of those may be a sound database.
// isWhole is false while one lacks pages. mayFollow says that a database was moved away, and that its path is still free.
func (s *Set) Successors() (all []*Successor, isWhole, mayFollow bool) {
	isWhole = true
	for _, r := range s.application() {
		if _, err := r.db.WAL(); !errors.Is(err, dbfile.ErrReplaced) {
			continue
		}
		if !r.db.HasSuccessor() {
			mayFollow = mayFollow || r.db.HasName()
			continue
		}
		r.checkOverwritten()
		r.path.mu.Lock()
		next := r.path.successor
		r.path.mu.Unlock()
		if next == nil || next.isMixed || s.isMembersFile(next.Path, r) {
			return nil, false, false
		}
		isDatabase, hasAllPages := r.db.SuccessorState()
		if !isDatabase {
			return nil, false, false
		}
		all, isWhole = append(all, next), isWhole && hasAllPages
	}
	return all, isWhole, mayFollow
}

// IsHeld reports whether a program still has a connection to the old database.
func (s *Successor) IsHeld() bool {
	r := s.replicator
	return len(r.db.OtherUsers(int(r.lastPID.Load()))) > 0
}

// Check follows the application's end. It fails unless the file can be the new state.
// isGated says that the application cannot have created it through SQLite.
func (s *Successor) Check(isGated bool) error {
	r := s.replicator
	r.halt()
	r.closeLitestream()
	if s.IsHeld() {
		return errors.New("another program still has the old database open")
	}
	mayBeRecreated := r.db.SuccessorIsNewer() && (s.wasUsed || !isGated)
	if err := r.db.ReleaseSuccessor(); err != nil {
		return err
	}
	return localfile.CheckReplacement(s.Path, mayBeRecreated)
}

// KeepOld saves the old database under a name of its own, if it has commits that the bucket lacks. It returns that path, or "".
func (s *Successor) KeepOld(ctx context.Context) (string, error) {
	r := s.replicator
	each := r.stream.Load()
	var uploaded dbfile.WALPosition
	var at replica.Position
	each.update(func() {
		uploaded, at = each.tracker.uploaded, replica.Position{Epoch: each.id.Number, TXID: each.remote.count.ReadBack}
	})
	if r.name != "" { // an upload counts once the catalog names it
		entry := r.set.directory.catalog.entry(r.name)
		uploaded, at = entry.WAL, replica.Position{Epoch: entry.Stream, TXID: entry.TXID}
	}
	if uploaded.Includes(s.end) {
		return "", nil
	}
	if uploaded.Salt != s.end.Salt { // the WAL does not continue that upload
		at = replica.Position{}
	}
	kept, err := r.file.KeepReplaced(ctx, r.db, s.end, at)
	if err != nil {
		return kept, fmt.Errorf("keep the last commits of %s: %w", s.Path, err)
	}
	return kept, nil
}
