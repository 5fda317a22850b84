package dbfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A standby's file is in rollback-journal mode, but a reader may switch it to WAL mode, as Rails
// does on each connection. Such a connection keeps a shared lock on the file until it closes.
// While there is one, an update locks the WAL index instead, and leaves the WAL empty.

const (
	rollbackMode = 1
	walMode      = 2

	// Offsets in the WAL index.
	indexChange   = 8
	indexIsInit   = 12
	indexChecksum = 40
	readLocks     = 123
	readLockCount = 5
)

// Hold locks readers out until Release or Close, so that none can delay an update. It
// returns ErrLocked if a read transaction lasts longer than a second.
func (c *Copy) Hold() error {
	err := c.lockExclusive()
	if c.held = err == nil; !c.held {
		c.Release()
	}
	return err
}

// Locked reports whether another connection may be in a transaction.
func (c *Copy) Locked() bool {
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: pendingByte, Len: 2 + sharedSize}
	return unix.FcntlFlock(c.f.Fd(), unix.F_OFD_GETLK, &probe) != nil || probe.Type != unix.F_UNLCK
}

// Release lets readers in again.
func (c *Copy) Release() {
	if c.index != nil {
		c.writeIndexHeader(indexHeaderSize, 0)
		_ = c.index.Close()
	}
	c.held, c.index = false, nil
	_ = lock(c.f, unix.F_UNLCK, pendingByte, 2+sharedSize)
}

// mode is the journal mode in which an update leaves the file.
func (c *Copy) mode() byte {
	if c.index != nil {
		return walMode
	}
	return rollbackMode
}

func (c *Copy) storedMode() byte {
	var mode [1]byte
	_, _ = c.f.ReadAt(mode[:], journalMode)
	return mode[0]
}

// hasWAL reports whether another program has written to the file's WAL.
func (c *Copy) hasWAL() bool {
	info, err := os.Stat(c.path + "-wal")
	return err == nil && info.Size() > 0
}

// lockExclusive keeps new readers out, and waits for the others. The caller must call Release, also after an error.
func (c *Copy) lockExclusive() error {
	for deadline := time.Now().Add(readerGrace); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if err := c.tryLock(); !isBusy(err) {
			return err
		}
	}
	return fmt.Errorf("%s is %w: end the long read transaction", c.path, ErrLocked)
}

func (c *Copy) tryLock() error {
	if c.index != nil {
		return lock(c.index, unix.F_WRLCK, readLocks, readLockCount)
	}
	if err := lock(c.f, unix.F_WRLCK, pendingByte, 2); err != nil {
		return err
	}
	err := lock(c.f, unix.F_WRLCK, sharedFirst, sharedSize)
	if !isBusy(err) || c.storedMode() != walMode {
		return err
	}
	// This keeps the last connection from deleting the index, and any from changing the mode.
	if err := lock(c.f, unix.F_RDLCK, sharedFirst, sharedSize); err != nil {
		return err
	}
	index, err := os.OpenFile(c.path+"-shm", os.O_RDWR, 0)
	if err != nil { // a connection may be about to create it
		return unix.EAGAIN
	}
	if err := lock(index, unix.F_WRLCK, writeLock, readLocks-writeLock); err != nil {
		_ = index.Close()
		return err
	}
	c.index = index
	c.writeIndexHeader(indexHeaderSize) // new transactions wait while the two copies differ
	return c.tryLock()
}

// writeIndexHeader stores the header of the WAL index at the given offsets, with another
// change counter. That makes readers drop their page caches.
func (c *Copy) writeIndexHeader(offsets ...int64) {
	var header indexHeader
	if _, err := c.index.ReadAt(header[:], 0); err != nil || header[indexIsInit] == 0 {
		return // no connection has read a page through this index
	}
	binary.NativeEndian.PutUint32(header[indexChange:], rand.Uint32())
	_ = header.write(c.index, offsets...) // the file has this size already
}

func isBusy(err error) bool { return errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) }

func lock(f *os.File, kind int16, start, length int64) error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: start, Len: length})
}
