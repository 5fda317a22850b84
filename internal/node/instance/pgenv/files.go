package pgenv

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// WriteDurable atomically replaces and flushes a file owned by the Postgres user.
func (en *Env) WriteDurable(path string, data []byte) error {
	return en.replaceFile(path, data, atomicfile.Options{})
}

// WriteVolatile is WriteDurable without the flush, for tmpfs.
func (en *Env) WriteVolatile(path string, data []byte) error {
	return en.replaceFile(path, data, atomicfile.Options{NoSync: true})
}

// replaceFile writes with the Postgres user's permissions inside that user's directories.
func (en *Env) replaceFile(path string, data []byte, o atomicfile.Options) error {
	if en.inPostgresDir(path) {
		return en.User.As(func() error { return o.Write(path, data, 0o600) })
	}
	if en.User.Switches {
		o.Owner = &atomicfile.Owner{UID: int(en.User.UID), GID: int(en.User.GID)}
	}
	return o.Write(path, data, 0o600)
}

// WriteIfChanged is WriteDurable, unless the file already has this text.
func (en *Env) WriteIfChanged(path, text string) error {
	have, err := en.ReadAsPostgres(path)
	if err == nil && string(have) == text {
		return nil
	}
	return en.WriteDurable(path, []byte(text))
}

// inPostgresDir reports whether path is inside a directory of the Postgres user: the data directory,
// the runtime directory, or one of holdfast's directories beside the data directory.
func (en *Env) inPostgresDir(path string) bool {
	if rest, beside := strings.CutPrefix(path, en.DataDir+".holdfast-"); beside {
		return strings.Contains(rest, "/")
	}
	return strings.HasPrefix(path, en.DataDir+"/") || strings.HasPrefix(path, en.RunDir+"/")
}

// ReadAsPostgres reads a file as Postgres's user.
func (en *Env) ReadAsPostgres(path string) (b []byte, err error) {
	err = en.User.As(func() (err error) {
		b, err = os.ReadFile(path)
		return err
	})
	return b, err
}

// MakeDir creates a directory for the Postgres user with exactly perm. Missing parents get
// mode 0755.
func (en *Env) MakeDir(path string, perm fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if en.inPostgresDir(path) {
		return en.User.As(func() error { return MakeDirNoFollow(path, perm, User{}) })
	}
	return MakeDirNoFollow(path, perm, en.User)
}

// MakeDirNoFollow creates or adjusts a directory and refuses a symbolic link in its place.
func MakeDirNoFollow(path string, perm fs.FileMode, u User) error {
	if err := os.Mkdir(path, perm); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	d, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	if u.Switches {
		err = d.Chown(int(u.UID), int(u.GID))
	}
	return errors.Join(err, d.Chmod(perm), d.Close())
}
