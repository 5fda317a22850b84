package instance

import (
	"fmt"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
)

// minFreeSpace is the free space that a primary needs on the data and WAL file systems.
const minFreeSpace = 128 << 20

// minFreeInodes is the same for inodes.
const minFreeInodes = 256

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

// shortage describes a file system that is running out of space or inodes. The zero value is none.
type shortage struct {
	text string
	full bool // writes fail, or are about to
	none bool // nothing is left for the data directory or the WAL
}

// diskShortage returns the worst shortage of the data directory, the WAL and the tablespaces.
func diskShortage(dataDir string) (worst shortage) {
	paths := []string{dataDir, filepath.Join(dataDir, "pg_wal")}
	for i, path := range append(paths, dircheck.Tablespaces(dataDir)...) {
		var st unix.Statfs_t
		if unix.Statfs(path, &st) != nil {
			continue
		}
		if s := shortageOf(st, i >= len(paths)); s.text != "" && (worst.text == "" || s.full && !worst.full || s.none && !worst.none) {
			worst = shortage{"the disk of " + resolveSymlinks(path) + " has " + s.text + " free", s.full, s.none}
		}
	}
	return worst
}

// shortageOf judges one file system. A tablespace may be small on purpose.
func shortageOf(st unix.Statfs_t, tablespace bool) shortage {
	free, reserve := int64(st.Bavail)*st.Bsize, int64(minFreeSpace)
	if tablespace {
		reserve = min(reserve, int64(st.Blocks)*st.Bsize/10)
	}
	inodeReserve := min(minFreeInodes, st.Files/10) // 0 where inodes are allocated dynamically
	full, none := free < reserve/8, !tablespace && (free < 1<<20 || inodeReserve > 0 && st.Ffree < 2)
	switch {
	case st.Ffree < inodeReserve && !full:
		return shortage{fmt.Sprintf("%d inodes", st.Ffree), st.Ffree <= inodeReserve/8 || none, none}
	case free < reserve:
		return shortage{fmt.Sprintf("%d MB", free>>20), full, none}
	}
	return shortage{}
}

func treeSize(dir string) int64 {
	total := int64(0)
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // skip files that vanish
		}
		if st, err := e.Info(); err == nil && e.Type().IsRegular() {
			total += st.Size()
		}
		return nil
	})
	return total
}

func isNearlyFull(dir string) bool {
	free, err := freeSpace(dir)
	return err == nil && free < minFreeSpace
}
