package dbfile

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// readerGrace is how long an update waits for readers, and new readers for it.
const readerGrace = time.Second

// connect takes the locks that a connection in WAL mode keeps.
func (c *Copy) connect() error {
	err := retryBusy(readerGrace, func() (err error) {
		if err := shareFile(c.f); err != nil {
			return err
		}
		if c.index == nil {
			if c.index, err = openJournal(c.f, "-shm"); err != nil {
				return err
			}
		}
		return joinIndex(c.index, c.path)
	})
	if err != nil {
		return explainWriter(c.path, c.index, err)
	}
	return c.TendJournals()
}

// TendJournals creates a missing -wal file, and lets whoever may read the database read its journals too.
func (c *Copy) TendJournals() error {
	matchAccess(c.index, c.f)
	wal, err := openJournal(c.f, "-wal")
	if err != nil {
		return err
	}
	return wal.Close()
}

// Hold locks readers out until Release or Close, so that none can delay an update. It
// returns ErrLocked if a read transaction lasts longer than a second.
func (c *Copy) Hold() error {
	err := c.lockExclusive()
	c.held = err == nil
	if !c.held {
		c.Release()
	}
	return err
}

// Locked reports whether another connection may be in a transaction.
func (c *Copy) Locked() bool { return conflicts(c.index, readLocks, readLockCount) }

// Release lets readers in again.
func (c *Copy) Release() {
	if c.index == nil {
		return
	}
	if c.locked && !hasWAL(c.path) { // otherwise, and after an error, the next reader rebuilds the index
		_ = resetIndex(c.index)
	}
	c.held, c.locked = false, false
	_ = lock(c.index, unix.F_UNLCK, writeLock, indexUsers-writeLock)
	_ = shareFile(c.f)
}

// lockExclusive keeps new readers out, and waits for the others. The caller must call Release, also after an error.
func (c *Copy) lockExclusive() error {
	err := retryBusy(readerGrace, c.tryLock)
	if errors.Is(err, ErrLocked) {
		return errLongReader(c.path)
	}
	return err
}

func (c *Copy) tryLock() error {
	if inRollbackMode := readVersions(c.f)[1] != walMode && !conflicts(c.index, indexUsers, 1); inRollbackMode { // as an empty file is
		if err := lockFile(c.f); err != nil {
			return err
		}
	}
	if !c.locked {
		if err := lock(c.index, unix.F_WRLCK, writeLock, readLocks-writeLock); err != nil {
			return err
		}
		c.locked = true
		if err := invalidateIndex(c.index); err != nil {
			return err
		}
	}
	return lock(c.index, unix.F_WRLCK, readLocks, readLockCount)
}
