package dbfile

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	fingerprintSize = 1 << 20
	lockRereads     = 10
)

// checkpointState changes with every checkpoint that writes to the database file.
type checkpointState struct {
	salt                uint64
	backfill, attempted uint32
}

// fingerprint describes the database file between two checkpoints.
type fingerprint struct {
	state checkpointState
	info  os.FileInfo // nil if there is no fingerprint
	sum   uint32
}

// CheckOverwritten notices a change of the database file that no checkpoint explains, as cp
// makes it. The WAL does not fit such a file, so WAL fails from then on.
func (d *DB) CheckOverwritten() {
	if _, err := d.WAL(); err != nil {
		return
	}
	d.watchMu.Lock()
	defer d.watchMu.Unlock()
	state, idle := d.checkpointState()
	info, err := d.main.Stat()
	last := d.last
	if idle && err == nil && last.info != nil && state == last.state && info.Size() == last.info.Size() && info.ModTime().Equal(last.info.ModTime()) {
		return
	}
	d.last.info = nil
	if !idle || err != nil {
		return
	}
	sum := crc32.New(castagnoli)
	_, err = io.Copy(sum, io.NewSectionReader(d.main, 0, fingerprintSize))
	if after, idle := d.checkpointState(); err != nil || !idle || after != state {
		return
	}
	d.last = (fingerprint{state, info, sum.Sum32()})
	hasCheckpointed := last.info == nil || state != last.state
	if hasCheckpointed && d.lacksCheckpoint(state) || !hasCheckpointed && (last.sum != d.last.sum || last.info.Size() != info.Size()) {
		d.overwritten.Store(true)
	}
}

// IsOverwrittenNow is CheckOverwritten and Overwritten. It is cheap enough for each commit.
func (d *DB) IsOverwrittenNow() bool {
	d.watchMu.Lock()
	last := d.last.info
	d.watchMu.Unlock()
	if last == nil {
		return d.Overwritten()
	}
	if now, err := d.main.Stat(); err == nil && (now.Size() != last.Size() || !now.ModTime().Equal(last.ModTime())) {
		d.CheckOverwritten()
	}
	return d.Overwritten()
}

// Overwritten reports whether CheckOverwritten has noticed a change.
func (d *DB) Overwritten() bool { return d.overwritten.Load() }

// checkpointState also reports whether no checkpoint is under way or was cut short. The caller holds d.watchMu.
func (d *DB) checkpointState() (s checkpointState, idle bool) {
	var data [indexSize]byte
	if _, err := d.index.ReadAt(data[:], 0); err != nil || lockedByOther(d.index, checkpointLock) {
		return s, false
	}
	s = checkpointState{binary.BigEndian.Uint64(data[32:]), binary.NativeEndian.Uint32(data[indexBackfill:]), binary.NativeEndian.Uint32(data[indexAttempted:])}
	if d.first.salt == 0 { // recovery of the WAL counts as an attempt
		d.first = s
	}
	return s, s.backfill == s.attempted || s == d.first
}

func lockedByOther(f *os.File, offset int64) bool {
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: offset, Len: 1}
	return unix.FcntlFlock(f.Fd(), unix.F_GETLK, &probe) != nil || probe.Type != unix.F_UNLCK
}

// Transaction describes the write transaction of another process. The zero value means that there is none.
type Transaction struct {
	Open    bool
	PID     int       // 0 or less if the kernel does not say
	Written time.Time // when the WAL file last changed
	Held    bool      // its commit is being sent to the standby
}

// SetHeld records whether a commit waits at the gate.
func (d *DB) SetHeld(held bool) { d.held.Store(held) }

// Writer returns the transaction that has the write lock. It takes no lock itself.
func (d *DB) Writer() Transaction {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: writeLock, Len: 1}
	if d.index == nil || unix.FcntlFlock(d.index.Fd(), unix.F_GETLK, &probe) != nil || probe.Type == unix.F_UNLCK {
		return Transaction{}
	}
	t := Transaction{Open: true, PID: int(probe.Pid), Held: d.held.Load()}
	if info, err := os.Stat(d.path + "-wal"); err == nil {
		t.Written = info.ModTime()
	}
	return t
}

// IsBusy reports whether this connection may be in a write transaction, which Writer does not show.
func (d *DB) IsBusy() bool {
	if !d.mu.TryLock() {
		return true
	}
	d.mu.Unlock()
	return false
}

// WriterAndEnd is Transaction.PID and then WAL, without a look at the paths. Either is zero if it is unknown.
func (d *DB) WriterAndEnd() (pid int, end WALPosition) {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: writeLock, Len: 1}
	if d.index == nil || unix.FcntlFlock(d.index.Fd(), unix.F_GETLK, &probe) != nil {
		return 0, end
	}
	h, _, _ := peekIndexHeader(d.index) // its writer may be updating it
	return int(probe.Pid), h.end()
}

// IndexLockers returns the processes that have a POSIX lock on the WAL index, as each connection does. It may miss one.
func (d *DB) IndexLockers() (pids []int) {
	index, err := os.Stat(d.path + "-shm")
	if err != nil {
		return nil
	}
	for l := range posixLocks(ReadLockTable()[inode(index)]) {
		pids = append(pids, l.pid)
	}
	return pids
}

// ExclusiveLocker returns a process that is trying to use locking_mode=EXCLUSIVE, or 0. Such a connection
// locks the database but not the WAL index, or holds the pending lock. Others do so only for an instant,
// and a read of /proc/locks misses lines while locks come and go, so every one of several reads must agree.
// first is the first of those reads, which many databases can share.
func (d *DB) ExclusiveLocker(first LockTable) int {
	d.indexMu.Lock()
	index, err := d.index.Stat()
	d.indexMu.Unlock()
	if err != nil {
		return 0
	}
	look := func(table LockTable) int {
		return exclusiveLocker(table[inode(d.file)]+table[inode(index)], inode(d.file), inode(index), os.Getpid())
	}
	pid := look(first)
	for i := 0; pid != 0 && i < lockRereads; i++ {
		time.Sleep(5 * time.Millisecond)
		if look(ReadLockTable()) != pid {
			return 0
		}
	}
	return pid
}

func inode(info os.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Ino }

type posixLock struct {
	pid           int
	device, start string
	inode         uint64
	line          string
}

// LockTable has the lines of /proc/locks by their inodes.
type LockTable map[uint64]string

func ReadLockTable() LockTable {
	text, _ := os.ReadFile("/proc/locks") // it is only evidence
	table := LockTable{}
	for l := range posixLocks(string(text)) {
		table[l.inode] += l.line
	}
	return table
}

// posixLocks reads lines such as "1: POSIX ADVISORY READ 42 fe:00:1234 128 128".
func posixLocks(table string) iter.Seq[posixLock] {
	return func(yield func(posixLock) bool) {
		for line := range strings.Lines(table) {
			f := strings.Fields(line)
			if len(f) != 8 || f[1] != "POSIX" || !strings.Contains(f[5], ":") {
				continue
			}
			pid, _ := strconv.Atoi(f[4])
			device, number, _ := strings.CutLast(f[5], ":")
			inode, _ := strconv.ParseUint(number, 10, 64)
			if !yield(posixLock{pid, device, f[6], inode, line}) {
				return
			}
		}
	}
}

func exclusiveLocker(table string, database, index uint64, self int) int {
	var device string // stat may report another one, but the index is beside the database
	normal := map[int]bool{}
	for l := range posixLocks(table) {
		if l.inode == index {
			normal[l.pid] = true
			if l.pid == self {
				device = l.device
			}
		}
	}
	for l := range posixLocks(table) {
		if l.device == device && l.inode == database && l.pid > 0 && (!normal[l.pid] || l.start == strconv.Itoa(pendingByte)) {
			return l.pid
		}
	}
	return 0
}

// ShrinkWAL gives back the space of a WAL file that is larger than limit and mostly unused, as journal_size_limit
// would on the application's connections. salt is that of the last upload: Litestream still needs an earlier WAL's end.
func (d *DB) ShrinkWAL(limit int64, salt uint64) error {
	if info, err := os.Stat(d.path + "-wal"); err != nil || info.Size() <= 2*limit {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	var pageSize int64
	if err := d.conn.QueryRowContext(context.Background(), "PRAGMA page_size").Scan(&pageSize); err != nil || d.pinned {
		return err
	}
	unused := func() bool {
		wal, err := d.WAL()
		return err == nil && wal.Salt == salt && walHeaderSize+wal.Frames*(pageSize+frameHeaderSize) < limit
	}
	if !unused() {
		return nil
	}
	return d.briefly(func() (err error) {
		if err := d.exec("BEGIN IMMEDIATE"); err != nil {
			return err
		}
		if unused() {
			err = os.Truncate(d.path+"-wal", limit)
		}
		return errors.Join(err, d.exec("ROLLBACK"))
	})
}

// Size returns that of the database with the commits in its WAL.
func (d *DB) Size() (size int64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	err = d.conn.QueryRowContext(context.Background(), "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size").Scan(&size)
	return size, explain(d.path, err)
}

// TruncateWAL moves every commit into the file, and frees the WAL's space. It releases a pin. Writers wait only for the last commits.
func (d *DB) TruncateWAL() error {
	return d.write(func() error {
		if err := d.exec("PRAGMA wal_checkpoint(PASSIVE)"); err != nil {
			return err
		}
		return d.briefly(d.checkpointAll)
	})
}

// briefly runs f with a short wait for the write lock. The caller holds d.mu.
func (d *DB) briefly(f func() error) error {
	_ = d.exec(fmt.Sprintf("PRAGMA busy_timeout=%d", repairTimeout.Milliseconds()))
	defer func() { _ = d.exec(fmt.Sprintf("PRAGMA busy_timeout=%d", busyTimeout.Milliseconds())) }()
	return f()
}
