package dbfile

import (
	"errors"
	"fmt"
	"os"

	"github.com/superfly/ltx"
)

// Sizes from SQLite's description of the WAL format.
const (
	walHeaderSize   = 32
	frameHeaderSize = 24
)

// WALPosition is the end of a commit in the WAL. The salt changes whenever SQLite reuses the WAL.
type WALPosition struct {
	Salt   uint64 `json:"salt"`
	Frames int64  `json:"frames"`
}

// Includes reports whether p is q or a later position in the same WAL.
func (p WALPosition) Includes(q WALPosition) bool {
	return p.Salt != 0 && p.Salt == q.Salt && p.Frames >= q.Frames
}

// BeforeSeal returns the last commit of a sealed file whose WAL ends at p. No frame can follow the seal's.
func (p WALPosition) BeforeSeal() WALPosition {
	p.Frames = max(p.Frames-1, 0)
	return p
}

// PositionOf returns how much of the WAL a level 0 LTX file covers.
func PositionOf(h ltx.Header) WALPosition {
	return WALPosition{uint64(h.WALSalt1)<<32 | uint64(h.WALSalt2), (h.WALOffset + h.WALSize - walHeaderSize) / (int64(h.PageSize) + frameHeaderSize)}
}

// WAL returns the position of the last commit. It takes no lock, so it never delays a writer.
func (d *DB) WAL() (p WALPosition, err error) {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	if err := d.checkInPlace(); err != nil {
		return p, err
	}
	header, err := readIndexHeader(d.index)
	if err != nil {
		return p, err
	}
	if d.isEmptied(header) {
		return p, fmt.Errorf("%s-wal was emptied, so it counts as %w", d.path, ErrReplaced)
	}
	return header.end(), nil
}

// isEmptied reports whether the WAL has lost commits that its index shows, now or earlier. The caller holds d.indexMu.
// SQLite writes frames before the index shows them, and resets the index before it truncates or reuses the WAL.
func (d *DB) isEmptied(header indexHeader) bool {
	end := header.end()
	if d.wasEmptied || end.Frames == 0 {
		return d.wasEmptied
	}
	start, pageSize, err := readWALHeader(d.wal)
	if err != nil && !errors.Is(err, errNoHeader) { // a failed read proves nothing
		return false
	}
	info, err := d.wal.Stat()
	if err != nil || start.Salt == end.Salt && info.Size() >= walHeaderSize+end.Frames*(frameHeaderSize+pageSize) {
		return false
	}
	after, valid, _ := peekIndexHeader(d.index)
	d.wasEmptied = valid && after.end().Includes(end)
	return d.wasEmptied
}

// AwaitsCheckpoint reports whether the WAL has frames that are not in the database file.
// SQLite cannot reuse such a WAL before every current reader has ended.
func (d *DB) AwaitsCheckpoint() bool {
	end, err := d.WAL()
	if err != nil {
		return false
	}
	d.watchMu.Lock()
	defer d.watchMu.Unlock()
	state, _ := d.checkpointState()
	return state.salt == end.Salt && int64(state.backfill) < end.Frames
}

// checkInPlace fails with ErrReplaced unless the paths name the files that the connection uses. The caller holds d.indexMu.
func (d *DB) checkInPlace() (err error) {
	replaced := fmt.Errorf("%s or its -wal or -shm file was %w", d.path, ErrReplaced)
	if !isAt(d.file, d.path) {
		return replaced
	}
	if d.index == nil {
		if d.index, err = os.Open(d.path + "-shm"); err != nil {
			return err
		}
	}
	if d.main == nil {
		if d.main, err = os.Open(d.path); err != nil {
			return err
		}
	}
	if d.log == nil {
		if d.wal, err = os.Open(d.path + "-wal"); err != nil {
			return err
		}
		if d.log, err = d.wal.Stat(); err != nil {
			return err
		}
	}
	index, err := d.index.Stat()
	switch {
	case err != nil:
		return err
	case !isAt(index, d.path+"-shm") || !isAt(d.log, d.path+"-wal"):
		return replaced
	case d.overwritten.Load():
		return fmt.Errorf("%s was overwritten, so it counts as %w", d.path, ErrReplaced)
	}
	return nil
}

// HasBrokenJournals reports whether the file may get pages that do not follow from the commits so far. Once it is true, it stays so.
// That is the case if its WAL was emptied, or if a program has opened it after that WAL or its index was deleted.
// Such a program starts a second WAL, and checkpoints into the same file.
func (d *DB) HasBrokenJournals() bool {
	d.indexMu.Lock()
	defer d.indexMu.Unlock()
	if d.log == nil || !isAt(d.file, d.path) {
		return d.hadSecondWAL || d.wasEmptied
	}
	isOther := func(ours os.FileInfo, path string) bool {
		now, err := os.Stat(path)
		return err == nil && !os.SameFile(ours, now)
	}
	if index, err := d.index.Stat(); err == nil && (isOther(d.log, d.path+"-wal") || isOther(index, d.path+"-shm")) {
		d.hadSecondWAL = true
	}
	header, _, _ := peekIndexHeader(d.index) // its writer may be updating it
	return d.hadSecondWAL || d.isEmptied(header)
}

// DisconnectDeletedWAL is Disconnect for a file that has stayed at its path while its WAL or that WAL's index has not.
// It then closes this connection first, whose last checkpoint may save the WAL's commits. Only Close may follow.
func (d *DB) DisconnectDeletedWAL() error {
	d.indexMu.Lock()
	isInPlace := d.log == nil || isAt(d.log, d.path+"-wal") && isOpenAt(d.index, d.path+"-shm")
	d.indexMu.Unlock()
	if isInPlace || !isAt(d.file, d.path) {
		return nil
	}
	d.closeConnection()
	index, err := os.OpenFile(fmt.Sprint("/proc/self/fd/", d.index.Fd()), os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("open the WAL index for writing: %w", err)
	}
	defer index.Close()
	return disconnect(d.path, index)
}

func isAt(file os.FileInfo, path string) bool {
	now, err := os.Stat(path)
	return err == nil && os.SameFile(file, now)
}

func isOpenAt(f *os.File, path string) bool {
	info, err := f.Stat()
	return err == nil && isAt(info, path)
}

// hasWAL reports whether the database has a WAL file that is not empty.
func hasWAL(path string) bool {
	info, err := os.Stat(path + "-wal")
	return err == nil && info.Size() > 0
}
