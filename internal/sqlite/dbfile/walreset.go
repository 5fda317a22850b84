package dbfile

import (
	"errors"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"modernc.org/sqlite"
)

// checkpointPatience is how long a commit waits for another program's checkpoint.
const checkpointPatience = 20 * time.Millisecond

// ResetGuard keeps our commits from resetting the WAL while another program runs a checkpoint.
//
// Before 3.51.3, SQLite's checkpoint does not notice such a reset. It then marks frames of the new WAL
// as copied, and they never reach the database ("The WAL-Reset Bug", https://sqlite.org/wal.html).
// Our own SQLite has the fix, but the application's may not.
type ResetGuard struct {
	path string // of the database

	mu    sync.Mutex
	index *os.File

	committing atomic.Bool // between acquire and Release
	released   atomic.Pointer[time.Time]
}

// NewResetGuard returns the guard of a database whose connections a library opens.
func NewResetGuard(path string) *ResetGuard { return &ResetGuard{path: path} }

// Attach has each commit of conn call acquire, under the write lock and before its first frame.
func (g *ResetGuard) Attach(conn sqlite.HookRegisterer) {
	conn.RegisterCommitHook(func() (rollBack int32) {
		if g.acquire() != nil {
			return 1
		}
		return 0
	})
}

// acquire keeps checkpoints out. If one does not end, it takes a reader's lock instead, so that SQLite appends to the WAL.
// That checkpoint may be waiting for our write lock.
func (g *ResetGuard) acquire() (err error) {
	g.committing.Store(true)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.index == nil {
		g.index, err = os.Open(g.path + "-shm")
		if errors.Is(err, fs.ErrNotExist) { // not in WAL mode yet
			return nil
		} else if err != nil {
			return err
		}
	}
	share := func(offset int64) func() error {
		return func() error { return lock(g.index, unix.F_RDLCK, offset, 1) }
	}
	if err := retryBusy(checkpointPatience, share(checkpointLock)); !errors.Is(err, ErrLocked) {
		return err
	}
	return retryBusy(busyTimeout, share(readLocks+readLockCount-1))
}

// Release follows a commit, and must not overlap one. Until then, no checkpoint may be able to run.
func (g *ResetGuard) Release() {
	if g.committing.Load() {
		g.released.Store(new(time.Now()))
		g.committing.Store(false)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.index != nil {
		_ = lock(g.index, unix.F_UNLCK, checkpointLock, indexUsers-checkpointLock) // it cannot fail on an open file
	}
}

// isHeldSince reports whether a commit is under way, or has ended since a time.
func (g *ResetGuard) isHeldSince(at time.Time) bool {
	committing, released := g.committing.Load(), g.released.Load()
	return committing || released != nil && !released.Before(at)
}

// Close must follow that of the connections, whose locks it would drop.
func (g *ResetGuard) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	_ = g.index.Close()
}
