package command

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Package unix defines these only on Linux.
const (
	nameMax    = 255
	procMagic  = 0x9fa0
	sysfsMagic = 0x62656572
)

// Paths are looked at before anything is made. One that cannot be used as given
// is wrong usage; one that holds what must not be touched is refused; a machine
// that fails is found out later, and is its own failure.

// CheckDir returns an error unless path is a directory that can be written to,
// or one that can be made. what names the path in messages.
func CheckDir(what, path string) error {
	if path == "" {
		return fmt.Errorf("%s: the path is empty: name a folder", what)
	}
	full, err := filepath.Abs(path)
	if err != nil {
		return InfraError(fmt.Errorf("%s %s: %w", what, path, err))
	}
	for name := range strings.SplitSeq(full, "/") {
		if len(name) > nameMax {
			return fmt.Errorf("%s %s: a name in it is longer than a file system allows: choose a shorter one", what, path)
		}
	}
	at := full
	var st os.FileInfo
	for {
		st, err = os.Stat(at)
		if err == nil || !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) || at == filepath.Dir(at) {
			break
		}
		at = filepath.Dir(at)
	}
	switch {
	case errors.Is(err, syscall.ENOTCONN):
		return WithCode(ExitRefused, fmt.Errorf("%s %s: at %s is the mount of a disk that was killed: `umount %[3]s`, then start again", what, path, at))
	case err != nil:
		return fmt.Errorf("%s %s: %w: choose another folder", what, path, err)
	case !st.IsDir() && at == full:
		return fmt.Errorf("%s %s is a file: name a folder", what, path)
	case !st.IsDir():
		return fmt.Errorf("%s %s: %s is a file, so no folder can be in it: choose another path", what, path, at)
	}
	return CheckWritable(what, path, at)
}

// CheckWritable returns an error unless dir is writable. dir is path or its nearest existing parent.
func CheckWritable(what, path, dir string) error {
	var sf unix.Statfs_t
	if err := unix.Statfs(dir, &sf); err == nil && (sf.Type == procMagic || sf.Type == sysfsMagic) {
		return fmt.Errorf("%s %s: %s is the kernel's own and keeps no files: choose another folder", what, path, dir)
	}
	switch err := unix.Access(dir, unix.W_OK|unix.X_OK); {
	case errors.Is(err, unix.EROFS):
		return fmt.Errorf("%s %s: %s lies on a read-only file system: choose another folder", what, path, dir)
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("%s %s: this user may not write to %s: choose another folder, or run it with sudo", what, path, dir)
	case err != nil:
		return fmt.Errorf("%s %s: %w: choose another folder", what, path, err)
	}
	return nil
}
