package dbfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"time"

	"github.com/superfly/ltx"
)

// Seal identifies the contents of a database file, without its WAL.
type Seal struct{ info os.FileInfo }

// Size is that of the file.
func (s Seal) Size() int64 { return s.info.Size() }

// Seal dates a held file back, so that its time shows any later write, however coarse the clock.
func (c *Copy) Seal() (Seal, error) { return seal(c.f, c.path) }

func seal(f *os.File, path string) (Seal, error) {
	if err := os.Chtimes(path, time.Time{}, time.Now().Add(-3*time.Second)); err != nil {
		return Seal{}, err
	}
	info, err := f.Stat()
	return Seal{info}, err
}

// FirstIncrement returns an LTX file that turns the database from which a sealed file was copied into that file,
// and from which Litestream continues at the start of the WAL. The caller must have called Mark and Pin.
func (d *DB) FirstIncrement(s Seal, txid uint64) ([]byte, error) {
	wal, err := d.WAL()
	if err != nil {
		return nil, err
	}
	page := make([]byte, 1<<16) // only the header in the first page differs on a standby
	if _, err := d.main.ReadAt(page[:min(int64(len(page)), s.Size())], 0); err != nil {
		return nil, err
	}
	if size := binary.BigEndian.Uint16(page[16:]); size != 1 {
		page = page[:size]
	}
	// SQLite reuses a WAL only after it has written to the file, so this WAL has every commit since the seal.
	now, err := d.main.Stat()
	if err != nil {
		return nil, err
	}
	if !os.SameFile(now, s.info) || !now.ModTime().Equal(s.info.ModTime()) || now.Size() != s.Size() {
		return nil, errors.New("another program has written to the file since the promotion")
	}
	return encodePage(page, ltx.Header{
		Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: uint32(len(page)), Commit: uint32(s.Size() / int64(len(page))),
		MinTXID: ltx.TXID(txid), MaxTXID: ltx.TXID(txid), Timestamp: time.Now().UnixMilli(),
		WALOffset: walHeaderSize, WALSalt1: uint32(wal.Salt >> 32), WALSalt2: uint32(wal.Salt),
	})
}

func encodePage(page []byte, h ltx.Header) ([]byte, error) {
	var file bytes.Buffer
	enc, err := ltx.NewEncoder(&file)
	if err != nil {
		return nil, err
	}
	if err := enc.EncodeHeader(h); err != nil {
		return nil, err
	}
	if err := enc.EncodePage(ltx.PageHeader{Pgno: 1}, page); err != nil {
		return nil, err
	}
	err = enc.Close()
	return file.Bytes(), err
}
