// Package fileops has the file operations that package os lacks: durable removal, copying, bounded reading, and resolving
// links to missing files.
package fileops

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// Remove durably removes a file. A missing file is not an error.
func Remove(path string) error {
	if err := os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}

// Exists reports false after an I/O error too. It does not follow a symbolic link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// MayExist is like Exists, but reports true after an I/O error.
func MayExist(path string) bool {
	exists, err := CheckExists(path)
	return exists || err != nil
}

// CheckExists is like Exists, but distinguishes an I/O error from a missing file.
func CheckExists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// SmallFileLimit is the size limit of a file with settings, a key, a token or certificates, in bytes.
const SmallFileLimit = 1 << 20

// ErrTooLarge is the error of ReadLimited for a file over its limit.
var ErrTooLarge = errors.New("the file is larger than the limit")

// ReadLimited reads a file that a user has named. It stops after limit bytes, so a huge file or an endless device
// cannot use up the memory. Each error names the file.
func ReadLimited(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(data)) > limit {
		return nil, fmt.Errorf("%s: %w of %s; check that it is the right file", path, ErrTooLarge, units.Bytes(limit))
	}
	return data, nil
}

// CheckLimit returns ErrTooLarge as ReadLimited would, for a file that a library will read. It leaves
// any other fault to that library. It skips a pipe, which can be read only once.
func CheckLimit(path string, limit int64) error {
	if info, err := os.Stat(path); err != nil || info.Mode()&fs.ModeNamedPipe != 0 {
		return nil //nolint:nilerr // the library reports or ignores it
	}
	if _, err := ReadLimited(path, limit); errors.Is(err, ErrTooLarge) {
		return err
	}
	return nil
}

// WritePrivate writes and flushes a file in place, readable only by the agent.
func WritePrivate(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// EmptyDir removes the contents of dir.
func EmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// Copy copies and flushes a file, and skips a missing one. The temporary name is fixed, so
// that copies of WAL segments do not pile up when Postgres kills restore_command.
func Copy(from, to string) error {
	in, err := os.Open(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer in.Close()
	part := to + ".part"
	out, err := os.OpenFile(part, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	if err = errors.Join(err, out.Sync(), out.Close()); err != nil {
		return errors.Join(err, os.Remove(part))
	}
	return os.Rename(part, to)
}

// Owner returns a file's user ID.
func Owner(info fs.FileInfo) uint32 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Uid
	}
	return 0
}

// ResolveSymlinks resolves the symbolic links in the part of path that exists.
func ResolveSymlinks(path string) string {
	real, err := filepath.EvalSymlinks(path)
	if err == nil {
		return real
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(ResolveSymlinks(parent), filepath.Base(path))
	}
	return path
}

// ResolveDanglingSymlinks is ResolveSymlinks for a link whose target may be missing.
func ResolveDanglingSymlinks(path string) string {
	for range 40 { // the kernel's limit
		path = ResolveSymlinks(path)
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(path), target)
		}
		path = filepath.Clean(target)
	}
	return path
}
