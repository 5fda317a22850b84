package dbfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/superfly/ltx"
	"golang.org/x/sys/unix"
)

// Sizes from SQLite's description of the WAL and WAL-index formats.
const (
	walHeaderSize   = 32
	frameHeaderSize = 24
	indexHeaderSize = 48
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
	return header.end(), nil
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

// indexHeader is the start of the WAL index, which has two copies of it.
type indexHeader [indexHeaderSize]byte

// end returns the position of the last commit.
func (h indexHeader) end() WALPosition {
	return WALPosition{binary.BigEndian.Uint64(h[32:]), int64(binary.NativeEndian.Uint32(h[16:]))}
}

// readIndexHeader waits for a writer that has updated only one of the copies.
func readIndexHeader(index *os.File) (indexHeader, error) {
	var data [2 * indexHeaderSize]byte
	for range 20 {
		if _, err := index.ReadAt(data[:], 0); err != nil && !errors.Is(err, io.EOF) {
			return indexHeader{}, err
		}
		if header := indexHeader(data[:]); header == indexHeader(data[indexHeaderSize:]) && header[indexIsInit] == 1 {
			return header, nil
		}
		_, _ = unix.Poll(nil, 1) // a simulated clock stands still while the caller holds a mutex
	}
	return indexHeader{}, fmt.Errorf("%s has no valid header", index.Name())
}

// write stores the header at the given offsets, with its checksum.
func (h indexHeader) write(index *os.File, offsets ...int64) error {
	order := binary.NativeEndian
	sum := walChecksum{}.add(order, h[:indexChecksum])
	order.PutUint32(h[indexChecksum:], sum[0])
	order.PutUint32(h[indexChecksum+4:], sum[1])
	for _, offset := range offsets {
		if _, err := index.WriteAt(h[:], offset); err != nil {
			return err
		}
	}
	return nil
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
		if d.log, err = os.Stat(d.path + "-wal"); err != nil {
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

func isAt(file os.FileInfo, path string) bool {
	now, err := os.Stat(path)
	return err == nil && os.SameFile(file, now)
}
