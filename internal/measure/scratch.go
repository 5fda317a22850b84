package measure

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

// needFree is what the ladder asks for: two files at once, and some air.
const needFree = 64 << 20

// scratchPrefix begins as the names of Postgres's temporary files do: a base backup
// passes over them, and one taken meanwhile does not fail for what it may not read.
const scratchPrefix = "pgsql_tmp.holdfast-measure-"

// scratch is the ladder's own directory. Its lock tells a live run's from one
// that a killed run left.
type scratch struct {
	dir  string
	lock *os.File
}

func openScratch(path string) (*scratch, error) {
	st, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrPath, err)
	case !st.IsDir():
		return nil, fmt.Errorf("%w: %s is a file or a device; give a directory on the disk to be measured", ErrPath, path)
	}
	var fsst unix.Statfs_t
	if err := unix.Statfs(path, &fsst); err != nil {
		return nil, fmt.Errorf("check free space in %s: %w", path, err)
	}
	removeStale(path)
	// Bavail is 0 on file systems that do not count (some FUSE and network
	// ones), which then also say that they have no blocks at all.
	if free := fsst.Bavail * uint64(fsst.Bsize); fsst.Blocks > 0 && free < needFree {
		return nil, fmt.Errorf("%w: %s has %d MiB free and the test needs %d; free some space and retry",
			ErrSpace, path, free>>20, needFree>>20)
	}
	for range 5 {
		s, err := lockedDir(path)
		if s != nil || err != nil {
			return s, err
		}
	}
	return nil, fmt.Errorf("another measurement is using %s; retry when it has finished", path)
}

// lockedDir makes and locks a directory. Both are nil when another run, which
// cleans up, took it between the two for a dead one.
func lockedDir(path string) (*scratch, error) {
	dir, err := os.MkdirTemp(path, scratchPrefix)
	if err != nil {
		return nil, fmt.Errorf("%w: %w; choose a writable directory", ErrPath, err)
	}
	lock, err := os.Open(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		_ = os.Remove(dir)
		return nil, fmt.Errorf("open %s: %w", dir, err)
	}
	err = filelock.Try(lock)
	_, gone := os.Lstat(dir)
	if errors.Is(err, filelock.ErrLocked) || errors.Is(gone, fs.ErrNotExist) {
		_ = lock.Close()
		return nil, nil
	}
	return &scratch{dir: dir, lock: lock}, nil // without locks, the name alone has to do
}

func (s *scratch) remove() error {
	err := os.RemoveAll(s.dir)
	_ = s.lock.Close()
	return err
}

// finish removes the directory after a measurement that ended with err.
func (s *scratch) finish(err error) error {
	if errors.Is(err, ErrStuck) { // removing would hang as well
		return fmt.Errorf("%w; remove %s once it responds", err, s.dir)
	}
	if failed := s.remove(); failed != nil && err == nil && !errors.Is(failed, fs.ErrNotExist) {
		return fmt.Errorf("remove test files: %w", failed)
	}
	return err
}

// removeStale removes the directories of runs that were killed: ours by name,
// by owner, and by nobody holding their lock.
func removeStale(path string) {
	old, _ := filepath.Glob(filepath.Join(escapeGlob(path), scratchPrefix+"*"))
	for _, dir := range old {
		var st unix.Stat_t
		if unix.Lstat(dir, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFDIR || int(st.Uid) != os.Geteuid() {
			continue
		}
		if lock, err := filelock.TryDir(dir); err == nil {
			_ = os.RemoveAll(dir)
			_ = lock.Close()
		}
	}
}

func escapeGlob(path string) string {
	var out []rune
	for _, r := range path {
		switch r {
		case '*', '?', '[', '\\':
			out = append(out, '\\')
		}
		out = append(out, r)
	}
	return string(out)
}
