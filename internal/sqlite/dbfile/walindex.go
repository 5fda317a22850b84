package dbfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Offsets and sizes in the WAL index, which is the -shm file.
const (
	indexChange     = 8
	indexIsInit     = 12
	indexBigEndian  = 13
	indexPages      = 20
	indexFrameSum   = 24
	indexSalt       = 32
	indexChecksum   = 40
	indexHeaderSize = 48
	indexBackfill   = 96
	indexAttempted  = 128
	indexSize       = 136
	indexBlockSize  = 32 << 10

	writeLock      = 120
	checkpointLock = 121
	readLocks      = 123
	readLockCount  = 5
	indexUsers     = 128 // every connection has a shared lock here
)

// SQLite refuses a WAL index whose version it does not know, at the start of each transaction.
const (
	sqliteVersion = 3007000
	fencedVersion = 0x68666e63
)

// indexHeader is the start of the WAL index, which has two copies of it.
type indexHeader [indexHeaderSize]byte

// end returns the position of the last commit.
func (h indexHeader) end() WALPosition {
	return WALPosition{binary.BigEndian.Uint64(h[indexSalt:]), int64(binary.NativeEndian.Uint32(h[16:]))}
}

// chain returns end with its checksum, which means nothing in a WAL without commits.
func (h indexHeader) chain() chain {
	return chain{WALPosition: h.end(), sum: WALChecksum{h.word(indexFrameSum), h.word(indexFrameSum + 4)}, bigEndian: h[indexBigEndian] == 1}
}

// commits returns the number that SQLite raises with each commit.
func (h indexHeader) commits() uint32 { return h.word(indexChange) }

func (h indexHeader) word(offset int) uint32 { return binary.NativeEndian.Uint32(h[offset:]) }

func (h indexHeader) checksum() WALChecksum {
	return WALChecksum{}.add(binary.NativeEndian, h[:indexChecksum])
}

// isKnown reports whether the header has the layout that this package reads, which SQLite may change.
func (h indexHeader) isKnown() bool {
	return h.word(0) == sqliteVersion && h.checksum() == WALChecksum{h.word(indexChecksum), h.word(indexChecksum + 4)}
}

// readIndexHeader waits for a writer that has not finished both copies.
func readIndexHeader(index *os.File) (indexHeader, error) {
	problem := "has no valid header"
	for range 20 {
		header, valid, err := peekIndexHeader(index)
		if valid && header.isKnown() || err != nil {
			return header, err
		}
		if valid {
			problem = "has an unknown format: upgrade holdfast, or use another build of SQLite"
		}
		_, _ = unix.Poll(nil, 1) // a simulated clock stands still while the caller holds a mutex
	}
	return indexHeader{}, fmt.Errorf("%s %s", index.Name(), problem)
}

// peekIndexHeader returns the zero header unless both copies are equal.
func peekIndexHeader(index *os.File) (header indexHeader, valid bool, err error) {
	var data [2 * indexHeaderSize]byte
	if _, err := index.ReadAt(data[:], 0); err != nil && !errors.Is(err, io.EOF) {
		return header, false, err
	}
	if indexHeader(data[:]) != indexHeader(data[indexHeaderSize:]) || data[indexIsInit] != 1 {
		return header, false, nil
	}
	return indexHeader(data[:]), true, nil
}

// write stores both copies of the header in SQLite's order, with their checksum. It needs the write lock.
func (h indexHeader) write(index *os.File) error {
	order, sum := binary.NativeEndian, h.checksum()
	order.PutUint32(h[indexChecksum:], sum[0])
	order.PutUint32(h[indexChecksum+4:], sum[1])
	if _, err := index.WriteAt(h[:], indexHeaderSize); err != nil {
		return err
	}
	_, err := index.WriteAt(h[:], 0)
	return err
}

// invalidateIndex makes new transactions wait for the write lock, and then rebuild the index from the WAL.
// A read transaction that is open can no longer begin to write.
func invalidateIndex(index *os.File) error {
	_, err := index.WriteAt(make([]byte, 2*indexHeaderSize), 0)
	return err
}

// resetIndex describes a WAL without commits. The header is new to every connection, so each drops its page cache.
// A rebuilt one could equal one that they have seen.
func resetIndex(index *os.File) error {
	info, err := index.Stat()
	if err != nil {
		return err
	}
	if missing := indexBlockSize - info.Size(); missing > 0 {
		if _, err := index.WriteAt(make([]byte, missing), info.Size()); err != nil {
			return err
		}
	}
	for _, offset := range []int64{indexBackfill, indexAttempted} {
		if _, err := index.WriteAt(make([]byte, 4), offset); err != nil {
			return err
		}
	}
	var header indexHeader
	binary.NativeEndian.PutUint32(header[:], sqliteVersion)
	binary.NativeEndian.PutUint32(header[indexChange:], rand.Uint32())
	binary.BigEndian.PutUint64(header[indexSalt:], rand.Uint64())
	header[indexIsInit] = 1
	return header.write(index)
}

// joinIndex registers as a user of the index, as a connection does. The first user discards the contents, which may be from before a crash.
func joinIndex(index *os.File, path string) error {
	if lock(index, unix.F_WRLCK, indexUsers, 1) == nil {
		if err := index.Truncate(0); err != nil {
			return err
		}
		if !hasWAL(path) {
			if err := resetIndex(index); err != nil {
				return err
			}
		}
	}
	return lock(index, unix.F_RDLCK, indexUsers, 1)
}

// openJournal opens or creates the -wal or -shm file of a database.
func openJournal(database *os.File, suffix string) (*os.File, error) {
	journal, err := os.OpenFile(database.Name()+suffix, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err == nil {
		matchAccess(journal, database)
	}
	return journal, err
}

// matchAccess gives a journal the mode and the owner of its database, as far as this user may.
func matchAccess(journal, database *os.File) {
	got, journalErr := journal.Stat()
	want, err := database.Stat()
	if journalErr != nil || err != nil {
		return
	}
	if got.Mode() != want.Mode() {
		_ = journal.Chmod(want.Mode())
	}
	has, needs := got.Sys().(*syscall.Stat_t), want.Sys().(*syscall.Stat_t)
	if has.Uid != needs.Uid || has.Gid != needs.Gid {
		_ = journal.Chown(int(needs.Uid), int(needs.Gid))
	}
}

// Disconnect deletes the WAL index of a path whose database file was deleted or replaced. The connections
// to that former file then fail with "unable to open database file", and cannot write to the next one's WAL.
func Disconnect(path string) error {
	index, err := os.OpenFile(path+"-shm", os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer index.Close()
	return disconnect(path, index)
}

// disconnect makes an index unusable, and deletes it if it is still beside the path.
func disconnect(path string, index *os.File) error {
	if err := retryBusy(time.Second, func() error { return lock(index, unix.F_WRLCK, writeLock, 1) }); err != nil {
		return explainWriter(path, index, err)
	}
	var header indexHeader
	binary.NativeEndian.PutUint32(header[:], fencedVersion)
	header[indexIsInit] = 1
	if err := header.write(index); err != nil {
		return err
	}
	if !isOpenAt(index, path+"-shm") {
		return nil
	}
	return os.Remove(path + "-shm")
}

// indexIsUsed reports whether a connection uses the WAL index. The database must not be open in this process.
func indexIsUsed(path string) bool {
	index, err := os.Open(path + "-shm")
	if err != nil {
		return false
	}
	defer index.Close()
	return conflicts(index, indexUsers, 1)
}

// explainWriter turns ErrLocked into an error that names the process with the write lock, if that is known. index may be nil.
func explainWriter(path string, index *os.File, err error) error {
	if !errors.Is(err, ErrLocked) {
		return err
	}
	probe := unix.Flock_t{Type: unix.F_WRLCK, Start: writeLock, Len: 1}
	if index != nil && unix.FcntlFlock(index.Fd(), unix.F_OFD_GETLK, &probe) == nil && probe.Pid > 0 {
		return fmt.Errorf("%s is %w: end the write transaction of process %d", path, ErrLocked, probe.Pid)
	}
	return fmt.Errorf("%s is %w: end its transaction", path, ErrLocked)
}
