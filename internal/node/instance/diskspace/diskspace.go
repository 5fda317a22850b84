// Package diskspace measures free disk space and says when it is short.
package diskspace

import (
	"fmt"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// MinFree is the free space that a primary needs on the data and WAL file systems.
const MinFree = 128 << 20

// minFreeInodes is the same for inodes.
const minFreeInodes = 256

// bootstrapSpace is the additional space that a new data directory needs.
const bootstrapSpace = 128 << 20

// Free returns the bytes available to an unprivileged user.
func Free(path string) (int64, error) {
	free, _, err := Stat(path)
	return free, err
}

// Stat returns the free and the total bytes of a path's file system.
func Stat(path string) (free, size int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return 0, 0, fmt.Errorf("get free disk space of %s: %w", path, err)
	}
	return int64(st.Bavail) * blockSize(st), int64(st.Blocks) * blockSize(st), nil
}

// FreeFor is Free for a path that may not exist yet.
func FreeFor(path string) (int64, error) {
	free, _, err := StatFor(path)
	return free, err
}

// StatFor is Stat for a path that may not exist yet.
func StatFor(path string) (free, size int64, err error) {
	for !fileops.Exists(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return Stat(path)
}

// CheckFree refuses a disk without space for a new data directory.
func CheckFree(path string) error {
	free, err := FreeFor(path)
	if err != nil {
		return err
	}
	if free < MinFree+bootstrapSpace {
		return fmt.Errorf("the disk of %s is nearly full (%d MB are free): free at least %d MB first", path, free>>20, (MinFree+bootstrapSpace)>>20)
	}
	return nil
}

// Shortage describes a file system that is running out of space or inodes. The zero value is none.
type Shortage struct {
	Text string
	Full bool // writes fail, or are about to
	None bool // nothing is left for the data directory or the WAL
}

// WorstShortage returns the worst shortage of the data directory, the WAL and the tablespaces.
func WorstShortage(dataDir string) (worst Shortage) {
	paths := []string{dataDir, filepath.Join(dataDir, "pg_wal")}
	for i, path := range append(paths, dircheck.Tablespaces(dataDir)...) {
		var st unix.Statfs_t
		if unix.Statfs(path, &st) != nil {
			continue
		}
		if s := shortageOf(st, i >= len(paths)); s.Text != "" && (worst.Text == "" || s.Full && !worst.Full || s.None && !worst.None) {
			worst = Shortage{"the disk of " + fileops.ResolveSymlinks(path) + " has " + s.Text + " free", s.Full, s.None}
		}
	}
	return worst
}

// shortageOf judges one file system. A tablespace may be small on purpose.
func shortageOf(st unix.Statfs_t, tablespace bool) Shortage {
	free, reserve := int64(st.Bavail)*blockSize(st), int64(MinFree)
	if tablespace {
		reserve = min(reserve, int64(st.Blocks)*blockSize(st)/10)
	}
	inodeReserve := min(minFreeInodes, st.Files/10) // 0 where inodes are allocated dynamically
	full, none := free < reserve/8, !tablespace && (free < 1<<20 || inodeReserve > 0 && st.Ffree < 2)
	switch {
	case st.Ffree < inodeReserve && !full:
		return Shortage{fmt.Sprintf("%d inodes", st.Ffree), st.Ffree <= inodeReserve/8 || none, none}
	case free < reserve:
		return Shortage{fmt.Sprintf("%d MB", free>>20), full, none}
	}
	return Shortage{}
}

// TreeSize returns the bytes in the regular files below dir.
func TreeSize(dir string) int64 {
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

// IsNearlyFull reports whether dir's disk has less than MinFree.
func IsNearlyFull(dir string) bool {
	free, err := Free(dir)
	return err == nil && free < MinFree
}

func blockSize(st unix.Statfs_t) int64 { return int64(st.Bsize) } //nolint:unconvert // Bsize is narrower on darwin
