package dbfile

import (
	"errors"
	"io"
	"os"
	"syscall"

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

// Held reports whether another program has the file open. The kernel grants a write lease only if none has.
func (o Orphan) Held() bool {
	_, err := unix.FcntlInt(o.f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	return errors.Is(err, unix.EAGAIN)
}

// Block makes each connection that has not found its WAL yet fail with "database is locked", until Close.
// It also prevents a commit in rollback mode, and the checkpoint of the last connection.
func (o Orphan) Block() error { return lock(o.f, unix.F_WRLCK, pendingByte, 1) }

// CopyTo durably writes a blocked file to a new one with the same mode.
func (o Orphan) CopyTo(path string) error {
	info, err := o.f.Stat()
	if err != nil {
		return err
	}
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
	if err != nil {
		return err
	}
	defer to.Close()
	owner := info.Sys().(*syscall.Stat_t)
	_ = to.Chown(int(owner.Uid), int(owner.Gid)) // only root needs it, and only root may
	if _, err := io.Copy(to, io.NewSectionReader(o.f, 0, info.Size())); err != nil {
		return err
	}
	return to.Sync()
}

// Close ends the lock or the lease.
func (o Orphan) Close() { _ = o.f.Close() }
