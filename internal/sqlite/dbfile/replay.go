package dbfile

import (
	"io"
	"maps"
	"math"
	"os"
	"slices"
)

// PageWriter takes the changes of a commit log. Resize comes before the pages of each change.
type PageWriter interface {
	Resize(pages, pageSize uint32) error
	WritePage(number uint32, page []byte) error
}

// Replay has changes write to the file as one transaction, and returns the numbers of the pages that may differ
// afterwards, in order. Any error but ErrLocked and ErrWritable may leave the file torn.
func (c *Copy) Replay(changes func(PageWriter) error) (changed []uint32, err error) {
	info, err := c.f.Stat()
	if err != nil {
		return nil, err
	}
	w := &copyWriter{Copy: c, size: info.Size(), changed: map[uint32]bool{}}
	if err := c.update(func() error { return changes(w) }); err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(w.changed)), nil
}

// CopyTo writes the file's contents.
func (c *Copy) CopyTo(to io.Writer) error {
	_, err := io.Copy(to, io.NewSectionReader(c.f, 0, math.MaxInt64))
	return err
}

type copyWriter struct {
	*Copy
	size    int64
	old     []byte
	changed map[uint32]bool
}

// Resize counts each added page as changed, because SQLite need not write one that is free.
func (w *copyWriter) Resize(pages, pageSize uint32) error {
	for number := uint32(w.size/int64(pageSize)) + 1; number <= pages; number++ {
		w.changed[number] = true
	}
	w.size = int64(pages) * int64(pageSize)
	w.old = slices.Grow(w.old[:0], int(pageSize))[:pageSize]
	return w.resize(w.size)
}

func (w *copyWriter) WritePage(number uint32, page []byte) error {
	w.changed[number] = true
	return w.write(page, w.old, int64(number-1)*int64(len(page)))
}

// NewFile is a PageWriter for a file that no program has open.
type NewFile struct{ *os.File }

// Resize implements PageWriter.
func (f NewFile) Resize(pages, pageSize uint32) error {
	return f.Truncate(int64(pages) * int64(pageSize))
}

// WritePage implements PageWriter.
func (f NewFile) WritePage(number uint32, page []byte) error {
	_, err := f.WriteAt(page, int64(number-1)*int64(len(page)))
	return err
}
