package dbfile

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
)

// Offsets in SQLite's database header.
const (
	headerSize    = 100
	writeVersion  = 18 // SQLite only reads a file that has an unknown one
	readVersion   = 19 // 1 for a rollback journal, 2 for WAL
	changeCounter = 24
	schemaCookie  = 40
	validFor      = 92
)

const walMode = 2

// versions are the write version and the read version.
type versions [2]byte

var (
	writableVersions = versions{walMode, walMode}
	sealedVersions   = versions{255, walMode} // the builds with wal2 write to version 3, which 1.0 used
)

func (v versions) isSealed() bool { return v[0] > walMode }

func readVersions(f *os.File) (v versions) {
	_, _ = f.ReadAt(v[:], writeVersion) // a short file has none
	return v
}

// pageSizeOf reads a database header, in which 1 stands for 65536.
func pageSizeOf(header []byte) int64 { return int64(header[16])<<8 | int64(header[17])<<16 }

// SchemaCookie returns the number in a first page that changes with the schema, or 0.
func SchemaCookie(page []byte) uint32 {
	if !hasMagic(page) {
		return 0
	}
	return be32(page[schemaCookie:])
}

func hasMagic(page []byte) bool {
	return len(page) >= headerSize && string(page[:16]) == "SQLite format 3\x00"
}

// Header is what the first bytes of a database file say about its origin.
type Header struct {
	Rollback bool // the journal mode is not WAL
	// Copied means that one transaction wrote the file, as `.backup` and VACUUM INTO do, and that it has neither grown nor been marked since.
	Copied bool
}

// ReadHeader reads a database file without its WAL. The file must not be open in this process.
func ReadHeader(path string) (Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return Header{}, err
	}
	defer f.Close()
	var header [headerSize]byte
	if _, err := io.ReadFull(f, header[:]); err != nil {
		return Header{}, fmt.Errorf("read the header of %s: %w", path, err)
	}
	return Header{Rollback: header[readVersion] != walMode, Copied: be32(header[changeCounter:]) == 1}, nil
}

// MarkCopied makes Header.Copied true for a file that no program has open.
func MarkCopied(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	var header [headerSize]byte
	if _, err := io.ReadFull(f, header[:]); err != nil {
		return fmt.Errorf("read the header of %s: %w", path, err)
	}
	setChangeCounter(header[:], 1)
	if _, err := f.WriteAt(header[:], 0); err != nil {
		return err
	}
	return f.Sync()
}

// setChangeCounter keeps the header's page count as valid as it was. SQLite trusts that only while the two fields are equal.
func setChangeCounter(header []byte, counter uint32) {
	if be32(header[validFor:]) == be32(header[changeCounter:]) {
		binary.BigEndian.PutUint32(header[validFor:], counter)
	}
	binary.BigEndian.PutUint32(header[changeCounter:], counter)
}
