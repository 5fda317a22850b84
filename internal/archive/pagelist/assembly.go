package pagelist

import (
	"errors"
	"io"
	"sync"
)

// Assembly puts a backup together from its chain, newest first. The newest stream defines the
// files, and each page comes from the newest stream that has it, so none is written twice. It
// takes one bit per page of the files that are partly written. It is safe for concurrent use.
type Assembly struct {
	mu    sync.Mutex
	files map[Path]*File
	pages int64
}

// File is a file of the newest backup.
type File struct {
	Entry
	First int64 // the number of pages in the files that were added before it

	mu      sync.Mutex
	have    []uint64 // a bit per page; nil while the file has no page or all
	missing int64
}

// Add defines a file.
func (a *Assembly) Add(e Entry) (*File, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.files[e.Path] != nil {
		return nil, invalid("%s is listed twice", e.Name)
	} else if a.files == nil {
		a.files = map[Path]*File{}
	}
	f := &File{Entry: e, First: a.pages, missing: e.Pages()}
	a.files[e.Path], a.pages = f, a.pages+e.Pages()
	return f, nil
}

// File returns nil if the newest backup has no such file.
func (a *Assembly) File(p Path) *File {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.files[p]
}

// Check fails unless every page has been written.
func (a *Assembly) Check() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, f := range a.files {
		if !f.Complete() {
			return invalid("no backup of the chain has %d pages of %s", f.missing, f.Name)
		}
	}
	return nil
}

// Complete reports whether every page has been written.
func (f *File) Complete() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.missing == 0
}

// Keep marks page n as written.
func (f *File) Keep(n int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lacks(n) {
		f.mark(n)
	}
}

func (f *File) lacks(n int64) bool {
	return n < f.Pages() && f.missing > 0 && (f.have == nil || f.have[n/64]&(1<<(n%64)) == 0)
}

// mark records a page that the file lacked.
func (f *File) mark(n int64) {
	f.missing--
	if f.missing == 0 {
		f.have = nil
		return
	}
	if f.have == nil {
		f.have = make([]uint64, (f.Pages()+63)/64)
	}
	f.have[n/64] |= 1 << (n % 64)
}

// Fill writes those pages that the file still lacks, each at its place in w. It joins neighbours
// in buf, which must hold a page, and tells wrote of each write.
func (f *File) Fill(w io.WriterAt, k Kind, next Source, buf []byte, wrote func(bytes int)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	var offset int64
	pending := buf[:0]
	flush := func() (err error) {
		if len(pending) > 0 {
			_, err = w.WriteAt(pending, offset)
			wrote(len(pending))
		}
		pending = buf[:0]
		return err
	}
	for f.missing > 0 {
		n, data, err := next()
		switch {
		case errors.Is(err, io.EOF):
			return flush()
		case err != nil:
			return err
		case !f.lacks(n):
			continue
		case len(data) != k.length(f.Entry, n):
			return invalid("page %d of %s has another length", n, f.Name)
		case n*k.width() != offset+int64(len(pending)) || len(pending)+len(data) > len(buf):
			if err := flush(); err != nil {
				return err
			}
			offset = n * k.width()
		}
		pending = append(pending, data...)
		f.mark(n)
	}
	return flush()
}
