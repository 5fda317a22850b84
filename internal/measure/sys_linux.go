package measure

import "golang.org/x/sys/unix"

const (
	supported = true
	oDirect   = unix.O_DIRECT
)

func fallocate(fd int, size int64) error { return unix.Fallocate(fd, 0, 0, size) }

func fdatasync(fd int) error { return unix.Fdatasync(fd) }

// disableHugePages ignores the error of a kernel that has no huge pages.
func disableHugePages(m []byte) { _ = unix.Madvise(m, unix.MADV_NOHUGEPAGE) }
