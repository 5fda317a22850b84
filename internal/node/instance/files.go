package instance

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// writeDurable atomically replaces and flushes a file owned by the Postgres user.
func (en *env) writeDurable(path string, data []byte) error {
	return en.replaceFile(path, data, atomicfile.Options{})
}

// writeVolatile is writeDurable without the flush, for tmpfs.
func (en *env) writeVolatile(path string, data []byte) error {
	return en.replaceFile(path, data, atomicfile.Options{NoSync: true})
}

// replaceFile writes with the Postgres user's permissions inside that user's directories.
func (en *env) replaceFile(path string, data []byte, o atomicfile.Options) error {
	if en.inPostgresDir(path) {
		return en.user.as(func() error { return o.Write(path, data, 0o600) })
	}
	if en.user.switches {
		o.Owner = &atomicfile.Owner{UID: int(en.user.uid), GID: int(en.user.gid)}
	}
	return o.Write(path, data, 0o600)
}

func (en *env) writeIfChanged(path, text string) error {
	have, err := en.readAsPostgres(path)
	if err == nil && string(have) == text {
		return nil
	}
	return en.writeDurable(path, []byte(text))
}

// inPostgresDir reports whether path is inside a directory of the Postgres user: the data directory,
// the runtime directory, or one of holdfast's directories beside the data directory.
func (en *env) inPostgresDir(path string) bool {
	if rest, beside := strings.CutPrefix(path, en.cfg.DataDir+".holdfast-"); beside {
		return strings.Contains(rest, "/")
	}
	return strings.HasPrefix(path, en.cfg.DataDir+"/") || strings.HasPrefix(path, en.cfg.RunDir+"/")
}

// readAsPostgres reads a file as Postgres's user.
func (en *env) readAsPostgres(path string) (b []byte, err error) {
	err = en.user.as(func() (err error) {
		b, err = os.ReadFile(path)
		return err
	})
	return b, err
}

// makeDir creates a directory for the Postgres user with exactly perm. Missing parents get
// mode 0755.
func (en *env) makeDir(path string, perm fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if en.inPostgresDir(path) {
		return en.user.as(func() error { return makeDirNoFollow(path, perm, osUser{}) })
	}
	return makeDirNoFollow(path, perm, en.user)
}

// makeDirNoFollow creates or adjusts a directory and refuses a symbolic link in its place.
func makeDirNoFollow(path string, perm fs.FileMode, u osUser) error {
	if err := os.Mkdir(path, perm); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	d, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	if u.switches {
		err = d.Chown(int(u.uid), int(u.gid))
	}
	return errors.Join(err, d.Chmod(perm), d.Close())
}

// remove durably removes a file. A missing file is not an error.
func remove(path string) error {
	if err := os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// checkExists is like exists, but distinguishes an I/O error from a missing file.
func checkExists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// writePrivate writes and flushes a file in place, readable only by the agent.
func writePrivate(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// emptyDir removes the contents of dir.
func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// copyFile copies and flushes a file, and skips a missing one. The temporary name is fixed, so
// that copies of WAL segments do not pile up when Postgres kills restore_command.
func copyFile(from, to string) error {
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

func owner(info fs.FileInfo) uint32 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Uid
	}
	return 0
}
