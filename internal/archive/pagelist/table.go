package pagelist

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"hash"
	"io"
	"os"
)

// Hasher hashes pages: the first HashSize bytes of the SHA-256 of a key and the page.
type Hasher struct {
	key []byte
	sum hash.Hash
	out []byte
}

// NewHasher returns a Hasher. The key may be empty.
func NewHasher(key []byte) *Hasher { return &Hasher{key: key, sum: sha256.New()} }

// Hash returns a result that is valid until the next call.
func (h *Hasher) Hash(page []byte) []byte {
	h.sum.Reset()
	h.sum.Write(h.key)
	h.sum.Write(page)
	h.out = h.sum.Sum(h.out[:0])
	return h.out[:HashSize]
}

// Table has the hash of every page of one backup. It keeps them in a temporary file, because
// they take 2 GB per terabyte, and a server sends its files in no fixed order.
type Table struct {
	files   Assembly
	spool   *os.File
	streams int
	buf     []byte
	reader  *bufio.Reader
}

// NewTable returns an empty table. Its file in dir has no name, so a crash leaves nothing behind.
func NewTable(dir string) (*Table, error) {
	f, err := os.CreateTemp(dir, "holdfast-hashes-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, cmp.Or(err, f.Close())
	}
	return &Table{spool: f, buf: make([]byte, 64<<10), reader: bufio.NewReaderSize(nil, 64<<10)}, nil
}

// Close frees the disk space.
func (t *Table) Close() error { return t.spool.Close() }

// Add reads the hashes of one backup of the chain, newest first.
func (t *Table) Add(stream io.Reader) error {
	t.streams++
	return Read(stream, Hashes, func(e Entry, pages Source) (err error) {
		if e.Dir {
			return nil
		}
		f := t.files.File(e.Path)
		if t.streams == 1 {
			f, err = t.files.Add(e)
		}
		if f == nil {
			return err
		}
		return f.Fill(io.NewOffsetWriter(t.spool, f.First*HashSize), Hashes, pages, t.buf, func(int) {})
	})
}

// Check fails unless the table has the hash of every page.
func (t *Table) Check() error { return t.files.Check() }

// Size returns the size of a file, or 0 if the backup lacks it.
func (t *Table) Size(p Path) int64 {
	if f := t.files.File(p); f != nil {
		return f.Size
	}
	return 0
}

// Hashes returns a function that gives the hashes of a file's pages in order, and then nil. It gives
// none unless the table has them all, and is valid until the next call.
func (t *Table) Hashes(p Path) func() ([]byte, error) {
	var first, left int64
	if f := t.files.File(p); f != nil && f.Complete() {
		first, left = f.First, f.Pages()
	}
	t.reader.Reset(io.NewSectionReader(t.spool, first*HashSize, left*HashSize))
	return func() ([]byte, error) {
		left--
		if left < 0 {
			return nil, nil
		}
		_, err := io.ReadFull(t.reader, t.buf[:HashSize])
		return t.buf[:HashSize], err
	}
}

// Compare is Hashes with a function that reports whether the next page has this hash.
func (t *Table) Compare(p Path) func(hash []byte) (bool, error) {
	next := t.Hashes(p)
	return func(hash []byte) (bool, error) {
		stored, err := next()
		return err == nil && stored != nil && bytes.Equal(hash, stored), err
	}
}
