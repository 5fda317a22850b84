// Package uncached reads and writes files past the page cache, where the system can.
package uncached

import (
	"errors"
	"io"
	"os"
	"syscall"
	"unsafe"
)

// align suits direct I/O on any disk. Offsets and lengths must be multiples of it.
const align = 4096

// Buffer returns memory at an address that direct I/O accepts.
func Buffer(size int) []byte {
	b := make([]byte, size+align)
	skip := -int(uintptr(unsafe.Pointer(&b[0]))) & (align - 1)
	return b[skip:][:size:size]
}

// ReadAt fills buf, or reads up to the end of the file, which is no error.
func ReadAt(f *os.File, buf []byte, offset int64) (int, error) {
	n, err := f.ReadAt(buf, offset)
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.EINVAL) && n%align != 0 { // direct I/O refuses to go on after a partial block
		return n, nil
	}
	return n, err
}

// minDirectWrite is the least that is worth waiting for the disk.
const minDirectWrite = 128 << 10

// Writer writes long, aligned runs directly, which takes a fraction of the CPU time and evicts nothing.
// It writes all else through the page cache. The file still needs a flush.
type Writer struct {
	File *os.File

	direct, unsupported bool
}

// WriteAt is for one goroutine.
func (w *Writer) WriteAt(p []byte, offset int64) (int, error) {
	aligned := (offset|int64(len(p))|int64(uintptr(unsafe.Pointer(unsafe.SliceData(p)))))%align == 0
	if err := w.use(aligned && len(p) >= minDirectWrite && !w.unsupported); err != nil {
		return 0, err
	}
	n, err := w.File.WriteAt(p, offset)
	if w.direct && errors.Is(err, syscall.EINVAL) { // the file system has larger blocks
		w.unsupported = true
		return w.WriteAt(p, offset)
	}
	return n, err
}

// use turns direct I/O on if it can, or off.
func (w *Writer) use(direct bool) error {
	if direct == w.direct {
		return nil
	}
	switch err := setDirect(w.File, direct); {
	case err == nil:
		w.direct = direct
	case direct:
		w.unsupported = true
	default:
		return &os.PathError{Op: "end direct I/O on", Path: w.File.Name(), Err: err}
	}
	return nil
}
