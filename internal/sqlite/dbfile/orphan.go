package dbfile

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Orphan is a database file that has lost its path. SQLite finds a WAL by the path that a connection was
// opened with. An idle connection to this file could therefore write its pages into another database's WAL.
type Orphan struct{ f *os.File }

// OpenOrphan opens a file that no connection of this process uses.
func OpenOrphan(path string) (Orphan, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	return Orphan{f}, err
}

// Block makes each transaction fail with "database is locked" until Close, and reports whether that is still needed.
// It leaves a file alone while a connection has a lock on it, because that one has found its WAL already.
func (o Orphan) Block() (needed bool) {
	// The kernel grants a write lease only if nobody else has the file open.
	if _, err := unix.FcntlInt(o.f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); !errors.Is(err, unix.EAGAIN) {
		return false
	}
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: sharedFirst, Len: sharedSize}
	if unix.FcntlFlock(o.f.Fd(), unix.F_OFD_GETLK, &probe) == nil && probe.Type == unix.F_UNLCK {
		_ = lock(o.f, unix.F_WRLCK, pendingByte, 1) // the next call retries
	}
	return true
}

// Close ends the lock or the lease.
func (o Orphan) Close() { _ = o.f.Close() }
