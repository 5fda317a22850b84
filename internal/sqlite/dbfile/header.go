package dbfile

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
)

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
	return Header{Rollback: header[journalMode] != 2, Copied: be32(header[changeCounter:]) == 1}, nil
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
	if be32(header[validFor:]) == be32(header[changeCounter:]) { // SQLite trusts the header's page count only while these are equal
		binary.BigEndian.PutUint32(header[validFor:], 1)
	}
	binary.BigEndian.PutUint32(header[changeCounter:], 1)
	if _, err := f.WriteAt(header[:], 0); err != nil {
		return err
	}
	return f.Sync()
}
