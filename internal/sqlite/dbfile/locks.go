package dbfile

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// SQLite's lock bytes in a database file.
const (
	pendingByte = 1 << 30 // followed by the reserved byte
	sharedFirst = pendingByte + 2
	sharedSize  = 510
)

// lock sets a lock that belongs to f, and so also excludes the connections of this process.
func lock(f *os.File, kind int16, start, length int64) error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: start, Len: length})
}

// conflicts reports whether anything but f has a lock on these bytes.
func conflicts(f *os.File, start, length int64) bool {
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: start, Len: length}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &probe) != nil || probe.Type != unix.F_UNLCK
}

func isBusy(err error) bool { return errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) }

// retryBusy repeats try while it meets a lock. It returns ErrLocked once patience has passed.
func retryBusy(patience time.Duration, try func() error) error {
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		err := try()
		if _, opening := errors.AsType[*os.PathError](err); opening || !isBusy(err) {
			return err
		}
	}
	return ErrLocked
}

// seizeWriteLock tries for about 50 ms. A batch job frees the lock only for microseconds between two
// transactions, which SQLite's busy handler and time.Sleep would both miss.
func seizeWriteLock(index *os.File, kind int16) (err error) {
	const tries = 1000
	for range tries {
		if err = lock(index, kind, writeLock, 1); !isBusy(err) {
			break
		}
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 1}, nil) // the kernel rounds it up to about 50 µs
	}
	return err
}

// lockFile takes SQLite's exclusive lock. While it is busy, the pending lock keeps new connections out.
func lockFile(database *os.File) error {
	if err := lock(database, unix.F_WRLCK, pendingByte, 2); err != nil {
		return err
	}
	return lock(database, unix.F_WRLCK, sharedFirst, sharedSize)
}

// shareFile takes the lock that each connection in WAL mode has. It keeps the others from deleting the WAL when they close.
func shareFile(database *os.File) error {
	if err := lock(database, unix.F_RDLCK, sharedFirst, sharedSize); err != nil {
		return err
	}
	return lock(database, unix.F_UNLCK, pendingByte, 2)
}

func errLongReader(path string) error {
	return fmt.Errorf("%s is %w: end the long read transaction", path, ErrLocked)
}

// InUse reports whether a connection has a WAL-mode database open.
func InUse(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	return conflicts(f, sharedFirst, sharedSize)
}

// HasDeletedWAL reports whether a connection uses a WAL that no longer has a name. It saves those
// commits when it closes, unless another connection has begun a new WAL.
func HasDeletedWAL(path string) bool {
	if _, err := os.Lstat(path + "-wal"); !errors.Is(err, os.ErrNotExist) || !InUse(path) {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	return readVersions(f)[1] == walMode
}

// HasWriter is InUse without read-only connections. Where it cannot tell them apart, they count.
func HasWriter(path string) bool {
	if !InUse(path) {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return true
	}
	defer f.Close()
	// The kernel grants a read lease only if no process has the file open for writing.
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	return err != nil
}
