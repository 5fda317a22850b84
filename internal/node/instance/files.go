package instance

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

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
