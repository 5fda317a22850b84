package guest

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// ExitNotExist is the exit code of "lab-host get" for a file that is not there.
const ExitNotExist = 66

// Put writes what it reads to path, replacing what is there, and makes the
// directories above it. On return all of it is on the disk.
func Put(r io.Reader, path string, perm fs.FileMode) error {
	dir := filepath.Dir(path)
	if err := makeDurableDir(dir); err != nil {
		return err
	}
	return atomicfile.WriteFunc(path, perm, func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	})
}

func makeDurableDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDurableDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(dir))
}

// Get writes the file at path to w.
func Get(w io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := io.Copy(w, f); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}
