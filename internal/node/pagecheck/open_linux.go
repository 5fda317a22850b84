package pagecheck

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// openUncached opens a file for direct I/O, which reads the disk and evicts nothing from the
// page cache. A file system without it keeps its data in memory or has a cache of its own.
func openUncached(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if errors.Is(err, unix.EINVAL) {
		return os.Open(path)
	}
	return f, err
}
