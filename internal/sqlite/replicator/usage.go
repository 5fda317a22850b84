package replicator

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
)

const (
	// ExclusiveHint is the cure for an application that cannot get its lock.
	ExclusiveHint = "locking_mode=EXCLUSIVE cannot work, because Litestream must read the database too; set locking_mode=NORMAL"

	// A WAL that stays above walAlarmFrames for walAlarmAfter is held by a reader. Litestream's checkpoints begin at 1000.
	walAlarmFrames = 100_000
	walAlarmAfter  = 10 * time.Second
	walKept        = 32 << 20 // of a file that has grown

	exclusiveMemory = time.Minute // the application may connect only now and then

	// No other commit succeeds while one transaction has the write lock. It may be a migration, so it is never ended.
	idleWriterAfter = 10 * time.Second // if it neither writes nor computes
	busyWriterAfter = time.Minute
)

// usage notices the ways in which an application works against replication. It is pure.
type usage struct {
	last    dbfile.WALPosition
	commits bool      // were seen
	large   time.Time // since when the WAL has been too long; zero if it is not

	suspect, locker int // process IDs
	locked          time.Time

	writer               dbfile.Transaction
	begun, written, seen time.Time     // when it was first seen, last seen to write (plus its busy time since), and last seen
	working              time.Duration // of the time since begun, in which it has written or has waited for the standby
	inherited            bool          // the last run ended with the alarm, and the lock has not been free since
}

// observeWriter must precede observe, which records the last commit.
func (u *usage) observeWriter(t dbfile.Transaction, wal dbfile.WALPosition, busy bool, now time.Time) {
	switch {
	case u.inherited && u.seen.IsZero():
		u.begun, u.written = now.Add(-idleWriterAfter), now
	case !u.writer.Open || t.PID != u.writer.PID || wal != u.last:
		u.begun, u.written, u.working, u.inherited = now, now, 0, false
	case t.Held || !t.Written.Equal(u.writer.Written): // a migration that makes progress may take as long as it needs
		u.written = now
		u.working += now.Sub(u.seen)
	case busy: // any thread of the process may be the one that computes or waits for the disk, so this only pauses the count
		u.written = u.written.Add(now.Sub(u.seen))
	}
	u.writer, u.seen = t, now
}

// writerIsQuiet reports whether it is worth asking why the transaction writes nothing.
func (u *usage) writerIsQuiet() bool { return u.writer.Open && u.seen.Sub(u.written) > time.Second }

// writerBlocks reports whether a transaction has had the write lock for too long.
func (u *usage) writerBlocks() bool {
	overdue := u.seen.Sub(u.written) > idleWriterAfter || u.seen.Sub(u.begun)-u.working > busyWriterAfter
	return u.writer.Open && (overdue || u.inherited)
}

// observe records the last commit. While a large change is uploaded, a long WAL is no sign of a reader.
func (u *usage) observe(wal dbfile.WALPosition, uploading bool, now time.Time) {
	if wal.Salt == 0 {
		return
	}
	if wal.Frames < walAlarmFrames || wal.Salt != u.last.Salt || uploading {
		u.large = time.Time{}
	} else if u.large.IsZero() {
		u.large = now
	}
	u.commits, u.last = u.commits || u.last.Salt != 0 && wal != u.last, wal
}

// observeLocker takes a process that wants the exclusive lock, or 0. It must be seen twice in a row.
func (u *usage) observeLocker(pid int, now time.Time) {
	if pid != 0 && pid == u.suspect {
		u.locker, u.locked = pid, now
	}
	u.suspect = pid
}

func (u *usage) raise(alarms *health.Alarms, now time.Time) {
	if !u.large.IsZero() && now.Sub(u.large) > walAlarmAfter {
		alarms.Raise(alarm.SQLiteWAL, fmt.Errorf("the WAL has grown to %d pages, because a transaction blocks checkpoints: end the long read transaction", u.last.Frames))
	}
	if u.writerBlocks() {
		holder := "a process"
		if u.writer.PID > 0 {
			holder = fmt.Sprint("process ", u.writer.PID)
		}
		alarms.Raise(alarm.SQLiteWriteLock, fmt.Errorf("%s has held the write lock for %s, so no other commit succeeds: end its transaction unless it is meant to take that long", holder, u.seen.Sub(u.begun).Round(time.Second)))
	}
	if u.locker != 0 && now.Sub(u.locked) < exclusiveMemory {
		alarms.Raise(alarm.SQLiteExclusive, fmt.Errorf(`process %d gets "database is locked": %s. If it has not set that mode, it still uses a deleted -shm file: restart it`, u.locker, ExclusiveHint))
	}
}
