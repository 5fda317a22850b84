package repair

import (
	"os"

	"golang.org/x/sys/unix"
)

// Reserve allocates a large file's space, so that scattered writes do not fragment it. A failure
// is harmless: not every file system can, and the writes report a full disk.
func Reserve(f *os.File, size int64) {
	if size >= 1<<20 {
		_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, size)
	}
}

// dropCache makes reads go to the disk. The page cache may have a good copy of a damaged block.
func dropCache(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }
