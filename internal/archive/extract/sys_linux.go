package extract

import (
	"os"

	"golang.org/x/sys/unix"
)

// startWriteback does not wait, and promises nothing. The final flush reports any error.
func startWriteback(f *os.File) {
	_ = unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE)
}
