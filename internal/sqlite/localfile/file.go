package localfile

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// File is one SQLite file with its state directory and its replica: a single
// database, a directory's catalog or one of that directory's databases. It has no role.
type File struct {
	Path    string
	Log     *slog.Logger
	Bucket  bucket.Options
	Dir     *statedir.Dir
	Replica *replica.Replica

	Shown string // the path that the user gave
	Home  string // the application's directory
	owner *Owner
}

func (d *File) isInCatalog() bool { return d != d.owner.File }
func (d *File) isCatalog() bool   { return !d.isInCatalog() && d.owner.Directory != nil }

// RequireEqual compares the file with a restore of p.
func (d *File) RequireEqual(ctx context.Context, p replica.Point) error {
	different := errkind.Refuse("%s differs from the replica in %s and may be a stale copy or another database: move it away to restore the replica, or give --force to make it the newest state",
		d.Shown, d.Replica.URL())
	if p.TXID == 0 {
		return different
	}
	return d.withRestored(ctx, p, func(file string) error {
		want, err := dbfile.Checksum(file)
		if err != nil {
			return err
		}
		if got, err := dbfile.Checksum(d.Path); err != nil || got == want {
			return err
		}
		return different
	})
}

// withRestored restores p to a temporary file, checks it and passes it to use.
func (d *File) withRestored(ctx context.Context, p replica.Point, use func(file string) error) error {
	return d.withRestoredIn(ctx, "", p, use)
}

// withRestoredIn is withRestored for a call inside another one, which names a place of its own.
func (d *File) withRestoredIn(ctx context.Context, place string, p replica.Point, use func(file string) error) error {
	dir := filepath.Join(d.Dir.Path("restore"), place)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := d.owner.makeRoom(ctx, p.Size(), "the restore"); err != nil {
		return err
	}
	d.Log.Info("restoring", "epoch", p.Epoch, "txid", p.TXID, "bytes", p.Size())
	file, err := os.Create(filepath.Join(dir, "db"))
	if err != nil {
		return err
	}
	defer file.Close()
	err = d.Replica.Restore(ctx, p.Position, dbfile.NewImage(file), func(err error) {
		d.Log.Warn("restoring from other files", "error", err)
	})
	if err != nil {
		return err
	}
	flushed := make(chan error, 1)
	go func() { flushed <- file.Sync() }()
	warnings, err := dbfile.Check(ctx, file.Name())
	if err != nil {
		err = fmt.Errorf("check epoch %d, transaction %d: %w; try an earlier --to-time, or `litestream restore` to salvage it", p.Epoch, p.TXID, err)
	}
	if err := errors.Join(err, <-flushed); err != nil {
		return err
	}
	for _, w := range warnings {
		d.Log.Warn("an index differs from what holdfast's SQLite computes, as it can between versions; rebuild it if the application's own integrity_check fails", "detail", w)
	}
	return use(file.Name())
}

// RequireSpace fails unless the database's disk has size bytes free.
func (d *File) RequireSpace(size int64, purpose string) error {
	if free := d.Dir.Free(); free < size {
		return fmt.Errorf("%w: %s needs %d kB in %s, and %d kB are free", unix.ENOSPC, purpose, size>>10, d.Home, free>>10)
	}
	return nil
}

func (d *File) requireEqualAt(ctx context.Context, at replica.Position) error {
	p, err := d.Replica.Near(ctx, at, time.Time{})
	if err != nil {
		return err
	}
	return d.RequireEqual(ctx, p)
}

// install moves a restored file to the database's path, which must be free.
func (d *File) install(file string) error {
	if err := dbfile.RestoreMode(file); err != nil {
		return fmt.Errorf("set the mode of %s: %w", d.Path, err)
	}
	if d.isInCatalog() {
		if err := os.MkdirAll(filepath.Dir(d.Path), 0o777); err != nil {
			return err
		}
	}
	if err := d.giveToHomeOwner(file); err != nil {
		return fmt.Errorf("set the owner of %s: %w", d.Path, err)
	}
	if !fileops.MayExist(d.Path) {
		if err := d.MoveAside(); err != nil {
			return err
		}
	}
	return renameNew(file, d.Path)
}

func (d *File) giveToHomeOwner(file string) error {
	var owner unix.Stat_t
	if err := unix.Stat(d.Home, &owner); err != nil || os.Geteuid() != 0 || owner.Uid == 0 || d.isCatalog() {
		return err
	}
	home, err := os.OpenRoot(d.Home) // that user's links must not lead elsewhere
	if err != nil {
		return err
	}
	defer func() { _ = home.Close() }()
	paths := []string{file}
	for dir := filepath.Dir(d.Path); len(dir) > len(filepath.Clean(d.Home)); dir = filepath.Dir(dir) {
		paths = append(paths, dir)
	}
	for _, path := range paths {
		name, _ := filepath.Rel(d.Home, path) // both are absolute
		if info, err := home.Lstat(name); err == nil && info.Sys().(*syscall.Stat_t).Uid == 0 {
			_ = home.Lchown(name, int(owner.Uid), int(owner.Gid)) // root in a container or on NFS may lack the right
		}
	}
	return nil
}

// renameNew renames a file durably, and fails if the target exists.
func renameNew(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) {
		if err = os.Link(from, to); err == nil {
			err = os.Remove(from)
		}
	}
	if errors.Is(err, fs.ErrExist) {
		return errkind.Refuse("cannot move %s: %s exists; move or remove it", from, to)
	} else if err != nil {
		return fmt.Errorf("rename %s to %s: %w", from, to, err)
	}
	return atomicfile.SyncDir(filepath.Dir(to))
}

func removeIfPresent(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// RemoveDatabase deletes a file, and then its journals.
func RemoveDatabase(path string) error {
	for _, suffix := range []string{"", "-wal", "-shm", "-journal"} {
		if err := removeIfPresent(path + suffix); err != nil {
			return err
		}
	}
	return nil
}
