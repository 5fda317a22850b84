package dbfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// SQLite refuses a WAL index whose version it does not know, at the start of each transaction.
// The index holds no data, and SQLite rebuilds it once its last connection has closed.
const (
	sqliteVersion = 3007000
	fencedVersion = 0x68666e63
)

// Fence makes every further transaction on a database in WAL mode fail with "unable to open database file".
// That lasts until its connections have all closed, or until a DB writes to it. Fence reports whether there
// was a connection. It returns ErrLocked if a write transaction lasts longer than a second.
func Fence(path string) (fenced bool, err error) {
	index, err := openUsedIndex(path)
	if index == nil {
		return false, err
	}
	defer index.Close()
	if err := lockWriters(index); err != nil {
		return false, err
	}
	err = setIndexVersion(index, fencedVersion)
	return err == nil, err
}

// WriteLocks keeps every connection to some databases in WAL mode from writing. Reads go on.
// It does not join the users of a WAL index, because the last connection would then close without a checkpoint.
// The zero value holds no lock.
type WriteLocks struct{ opened, held []*os.File }

// Add locks a database, which may be open in this process. It returns ErrLocked if a write transaction lasts longer than a second.
func (l *WriteLocks) Add(path string) error {
	index, err := os.OpenFile(path+"-shm", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	l.opened = append(l.opened, index) // closing it now would drop the locks of this process's connection
	if err := lockWriters(index); err != nil {
		return err
	}
	l.held = append(l.held, index)
	return nil
}

// Fence does what the function Fence does, but lets no waiting transaction commit first. It releases the locks.
func (l *WriteLocks) Fence() (err error) {
	defer l.Release()
	for _, index := range l.held {
		err = errors.Join(err, setIndexVersion(index, fencedVersion))
	}
	return err
}

// Release may be called again. The databases must no longer be open in this process.
func (l *WriteLocks) Release() {
	for _, index := range l.opened {
		_ = index.Close()
	}
	*l = WriteLocks{}
}

// enterFence lets connections read a fenced database, and keeps them from writing by a lock on the
// index, which it returns. It returns nil if the database is not fenced.
func enterFence(path string) (*os.File, error) {
	index, _ := openUsedIndex(path) // SQLite explains an index that cannot be opened
	if index == nil {
		return nil, nil
	}
	if header, err := readIndexHeader(index); err != nil || binary.NativeEndian.Uint32(header[:]) != fencedVersion {
		return nil, index.Close()
	}
	err := lockWriters(index)
	if err == nil {
		err = setIndexVersion(index, sqliteVersion)
	}
	if err != nil {
		_ = index.Close()
		return nil, err
	}
	return index, nil
}

// liftFence lets every connection write again. The caller holds d.mu.
func (d *DB) liftFence() {
	if d.fenced {
		_ = lock(d.fence, unix.F_UNLCK, writeLock, 1) // closing the file would drop the connection's own locks
		d.fenced = false
	}
}

// leaveFence follows the end of the connection.
func (d *DB) leaveFence() {
	if d.fenced {
		_ = setIndexVersion(d.fence, fencedVersion)
		d.fenced = false
	}
	_ = d.fence.Close()
}

// openUsedIndex joins the users of a database's WAL index, so that none rebuilds it. It returns nil if there are none.
func openUsedIndex(path string) (*os.File, error) {
	index, err := os.OpenFile(path+"-shm", os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if !lockedByOther(index, indexUsers) {
		return nil, index.Close()
	}
	if err := lock(index, unix.F_RDLCK, indexUsers, 1); err != nil {
		_ = index.Close()
		return nil, fmt.Errorf("lock %s: %w", index.Name(), err)
	}
	return index, nil
}

func lockWriters(index *os.File) error {
	for deadline := time.Now().Add(readerGrace); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if err := lock(index, unix.F_WRLCK, writeLock, 1); !isBusy(err) {
			return err
		}
	}
	return fmt.Errorf("%s is %w: end its write transaction", index.Name(), ErrLocked)
}

// setIndexVersion needs the write lock. It writes the header's two copies in SQLite's order.
func setIndexVersion(index *os.File, version uint32) error {
	header, err := readIndexHeader(index)
	if err != nil {
		return err
	}
	binary.NativeEndian.PutUint32(header[:], version)
	return header.write(index, indexHeaderSize, 0)
}
