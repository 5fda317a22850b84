package restore

import (
	"os"

	"golang.org/x/sys/unix"
)

// reserve allocates a large file's space, so that scattered writes do not fragment it. A failure
// is harmless: not every file system can, and the writes report a full disk.
func reserve(f *os.File, size int64) {
	if size >= 1<<20 {
		_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, size)
	}
}
