// Package uncached reads files past the page cache, where the system can.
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
