package dbfile

import (
	"os"

	"github.com/superfly/ltx"
)

// Image builds a writable database file from the pages of LTX files.
type Image struct {
	*os.File
	run    []byte // consecutive pages that are not written yet
	offset int64
}

// NewImage writes to f.
func NewImage(f *os.File) *Image { return &Image{File: f} }

// Reset empties the file.
func (i *Image) Reset() error {
	i.run = i.run[:0]
	return i.Truncate(0)
}

// WritePage stores a page by the next Commit.
func (i *Image) WritePage(h *ltx.Header, pgno uint32, page []byte) error {
	offset := int64(pgno-1) * int64(h.PageSize)
	if offset != i.offset+int64(len(i.run)) || len(i.run) >= 1<<20 {
		if err := i.flush(); err != nil {
			return err
		}
		i.offset = offset
	}
	i.run = append(i.run, page...)
	if pgno == 1 && versions(page[writeVersion:]).isSealed() { // plain Litestream uploads a seal as any other change
		copy(i.run[writeVersion:], writableVersions[:])
	}
	return nil
}

func (i *Image) flush() error {
	_, err := i.WriteAt(i.run, i.offset)
	i.run = i.run[:0]
	return err
}

// Commit gives the file the size that it has after the LTX file h.
func (i *Image) Commit(h ltx.Header) error {
	if err := i.flush(); err != nil {
		return err
	}
	return i.Truncate(int64(h.Commit) * int64(h.PageSize))
}
