package quorum

import (
	"os"

	"golang.org/x/sys/unix"
)

// allocate reserves size bytes of disk space for f.
func allocate(f *os.File, size int64) error { return unix.Fallocate(int(f.Fd()), 0, 0, size) }

// allocateBeyond is allocate without a change of the file's size.
func allocateBeyond(f *os.File, size int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, size)
}
