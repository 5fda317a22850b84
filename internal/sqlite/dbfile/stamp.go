package dbfile

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/superfly/ltx"
	"golang.org/x/sys/unix"
)

// Stamp identifies the contents of a database file, without its WAL and its seal.
type Stamp struct {
	Inode    uint64 `json:"inode"`
	Size     int64  `json:"size"`
	Modified int64  `json:"mtime_ns"`
}

func stampOf(info os.FileInfo, err error) (Stamp, error) {
	if err != nil {
		return Stamp{}, err
	}
	return Stamp{inode(info), info.Size(), info.ModTime().UnixNano()}, nil
}

// ReadStamp describes a file as it is now, without opening it.
func ReadStamp(path string) (Stamp, error) { return stampOf(os.Stat(path)) }

// Stamp dates a held file back, so that its time shows any later write, however coarse the clock.
func (c *Copy) Stamp() (Stamp, error) { return stamp(c.f, c.path) }

func stamp(f *os.File, path string) (Stamp, error) {
	if err := os.Chtimes(path, time.Time{}, time.Now().Add(-3*time.Second)); err != nil {
		return Stamp{}, err
	}
	return stampOf(f.Stat())
}

// EmptyWAL stamps a file that has no connection and every commit of its WAL, and then truncates the WAL, which
// SQLite would apply to any file at that path. It returns the WAL's last commit before any seal, or zero values if it was kept.
// The database must not be open in this process.
func EmptyWAL(path string) (Stamp, WALPosition, error) {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return Stamp{}, WALPosition{}, err
	}
	defer file.Close()
	if err := lock(file, unix.F_WRLCK, pendingByte, 2+sharedSize); isBusy(err) {
		return Stamp{}, WALPosition{}, nil
	} else if err != nil {
		return Stamp{}, WALPosition{}, fmt.Errorf("lock %s: %w", path, err)
	}
	end, checkpointed := hasWALPages(file, path+"-wal", WALPosition{}, bytes.Equal)
	if !checkpointed {
		return Stamp{}, WALPosition{}, nil
	}
	if readVersions(file).isSealed() {
		end = end.BeforeSeal()
	}
	stamped, err := stamp(file, path)
	if err == nil {
		err = truncateWAL(file)
	}
	if err != nil {
		return Stamp{}, WALPosition{}, err
	}
	return stamped, end, nil
}

// truncateWAL leaves empty files, which a reader without write access to the directory needs.
func truncateWAL(database *os.File) error {
	if err := database.Sync(); err != nil {
		return err
	}
	if err := os.Truncate(database.Name()+"-shm", 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return truncateDurably(database.Name() + "-wal")
}

func truncateDurably(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// FirstIncrement returns an LTX file that turns the database from which a stamped file was copied into that file,
// and from which Litestream continues at the start of the WAL. The caller must have called Mark and Pin.
// changed are the other pages than the first in which the two differ, in order.
func (d *DB) FirstIncrement(s Stamp, changed []uint32, txid uint64) ([]byte, error) {
	wal, err := d.WAL()
	if err != nil {
		return nil, err
	}
	var header [headerSize]byte
	if _, err := d.main.ReadAt(header[:], 0); err != nil {
		return nil, err
	}
	size := pageSizeOf(header[:])
	increment, err := d.encodePages(slices.Compact(append([]uint32{1}, changed...)), ltx.Header{ // the header in the first page differs on a standby
		Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: uint32(size), Commit: uint32(s.Size / size),
		MinTXID: ltx.TXID(txid), MaxTXID: ltx.TXID(txid), Timestamp: time.Now().UnixMilli(),
		WALOffset: walHeaderSize, WALSalt1: uint32(wal.Salt >> 32), WALSalt2: uint32(wal.Salt),
	})
	if err != nil {
		return nil, err
	}
	// SQLite reuses a WAL only after it has written to the file, so this WAL has every commit since the stamp.
	now, err := stampOf(d.main.Stat())
	if err != nil {
		return nil, err
	}
	if now != s {
		return nil, errors.New("another program has written to the file since the promotion or the last stop")
	}
	return increment, nil
}

func (d *DB) encodePages(numbers []uint32, h ltx.Header) ([]byte, error) {
	var file bytes.Buffer
	enc, err := ltx.NewEncoder(&file)
	if err != nil {
		return nil, err
	}
	if err := enc.EncodeHeader(h); err != nil {
		return nil, err
	}
	page := make([]byte, h.PageSize)
	for _, number := range numbers {
		if number > h.Commit || number == h.LockPgno() {
			continue
		}
		if _, err := d.main.ReadAt(page, int64(number-1)*int64(h.PageSize)); err != nil {
			return nil, err
		}
		if err := enc.EncodePage(ltx.PageHeader{Pgno: number}, page); err != nil {
			return nil, err
		}
	}
	err = enc.Close()
	return file.Bytes(), err
}
