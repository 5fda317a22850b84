package instance

import (
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// minFreeSpace is the free space that a primary needs on the data and WAL file systems.
const minFreeSpace = 128 << 20

// bootstrapSpace is the additional space that a new data directory needs.
const bootstrapSpace = 128 << 20

// freeSpace returns the bytes available to an unprivileged user.
func freeSpace(path string) (int64, error) {
	free, _, err := diskSpace(path)
	return free, err
}

func diskSpace(path string) (free, size int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return 0, 0, fmt.Errorf("get free disk space of %s: %w", path, err)
	}
	return int64(st.Bavail) * st.Bsize, int64(st.Blocks) * st.Bsize, nil
}

// freeSpaceFor is freeSpace for a path that may not exist yet.
func freeSpaceFor(path string) (int64, error) {
	for !exists(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return freeSpace(path)
}

func checkFreeSpace(path string) error {
	free, err := freeSpaceFor(path)
	if err != nil {
		return err
	}
	if free < minFreeSpace+bootstrapSpace {
		return fmt.Errorf("the disk of %s is nearly full (%d MB are free): free at least %d MB first", path, free>>20, (minFreeSpace+bootstrapSpace)>>20)
	}
	return nil
}

// hasHeadroom reports whether there is enough free space to run as a primary.
func (en *env) hasHeadroom() bool {
	for _, path := range []string{en.cfg.DataDir, filepath.Join(en.cfg.DataDir, "pg_wal")} {
		if free, err := freeSpace(path); err == nil && free < minFreeSpace {
			return false
		}
	}
	return true
}
