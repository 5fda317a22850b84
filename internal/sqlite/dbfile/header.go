package dbfile

import (
	"fmt"
	"io"
	"os"
)

// Header is what the first bytes of a database file say about its origin.
type Header struct {
	WALMode bool
	// Copied means that one transaction wrote the file, as `.backup` and VACUUM INTO do, and that it has not grown since.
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
	return Header{WALMode: header[journalMode] == 2, Copied: be32(header[changeCounter:]) == 1}, nil
}
