//go:build linux

package provecmd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab/disk/fuse"
)

// usableMountpoint returns an error unless dir is an empty directory that
// nothing is mounted on: what is below a mount is out of sight, and programs
// that are started too early write there without a word.
func usableMountpoint(dir string, nonempty bool) error {
	if dir == "" {
		return errors.New("mount point: the path is empty: name an existing directory")
	}
	st, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("mount point %s does not exist: `mkdir -p %[1]s` makes it", dir)
	case errors.Is(err, syscall.ENOTCONN):
		return command.WithCode(command.ExitRefused, fmt.Errorf("mount point %s: the simulated disk that was mounted there was killed: `umount %[1]s`, then start again", dir))
	case errors.Is(err, syscall.ENAMETOOLONG):
		return fmt.Errorf("mount point %s: a name in it is longer than the file system allows", dir)
	case err != nil:
		return fmt.Errorf("mount point %s: %w: choose another directory", dir, err)
	case !st.IsDir():
		return fmt.Errorf("mount point %s is not a directory: name one, or make one with mkdir", dir)
	}
	if mountedOn(dir, st) {
		return command.WithCode(command.ExitRefused, fmt.Errorf("mount point %s: a FUSE file system is mounted there already: `umount %[1]s` first, or choose another directory", dir))
	}
	if nonempty {
		return nil
	}
	name, err := firstEntry(dir)
	switch {
	case err != nil:
		return fmt.Errorf("mount point %s: %w: choose a directory that this user may read", dir, err)
	case name != "":
		return command.WithCode(command.ExitRefused, fmt.Errorf("mount point %s is not empty: it holds %q, which would be out of sight below the disk: choose an empty directory, or give --nonempty", dir, name))
	}
	return nil
}

// mountedOn says whether dir is where a FUSE file system is mounted.
func mountedOn(dir string, st os.FileInfo) bool {
	var sf unix.Statfs_t
	if unix.Statfs(dir, &sf) != nil || sf.Type != fuse.SuperMagic {
		return false
	}
	real, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return false
	}
	above, err := os.Stat(filepath.Join(real, ".."))
	if err != nil {
		return false
	}
	a, ok := st.Sys().(*syscall.Stat_t)
	b, ok2 := above.Sys().(*syscall.Stat_t)
	return ok && ok2 && a.Dev != b.Dev
}

// firstEntry is the name of something in dir, "" if there is nothing.
func firstEntry(dir string) (string, error) {
	f, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer f.Close()
	names, err := f.Readdirnames(1)
	if errors.Is(err, io.EOF) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return names[0], nil
}

// maxSocketPath is what fits into a unix socket's address, less the final 0.
const maxSocketPath = 107

// usableSocket returns an error unless a control socket can be made at path.
// Beside the backing directory, which is made with those above it, it needs no
// directory to be there.
func usableSocket(path, backing string) error {
	if len(path) > maxSocketPath {
		return fmt.Errorf("control socket %s: its path has %d bytes and a socket's has %d at most: give a shorter one with --control", path, len(path), maxSocketPath)
	}
	switch st, err := os.Lstat(path); {
	case err == nil && st.Mode()&os.ModeSocket == 0:
		return command.WithCode(command.ExitRefused, fmt.Errorf("control socket %s: something else is there, and is left alone: give another path with --control", path))
	case err == nil:
		return nil
	}
	dir := filepath.Dir(path)
	if dir == filepath.Dir(filepath.Clean(backing)) {
		return nil
	}
	if st, err := os.Stat(dir); err != nil || !st.IsDir() {
		return fmt.Errorf("control socket %s: %s is not a directory: make it, or give another path with --control", path, dir)
	}
	return command.CheckWritable("control socket", path, dir)
}

// refused gives those errors of a disk their code that protect what is there.
func refused(err error) error {
	if errors.Is(err, fuse.ErrForeign) || errors.Is(err, fuse.ErrInUse) || errors.Is(err, fuse.ErrBelow) {
		return command.WithCode(command.ExitRefused, err)
	}
	return command.InfraError(err)
}
