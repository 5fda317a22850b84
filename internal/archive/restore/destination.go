package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

// Errors for a directory that cannot take the restore, and for invalid options.
var (
	ErrNotEmpty = errors.New("is not empty")
	ErrNoSpace  = errors.New("not enough disk space")
	ErrInvalid  = errors.New("invalid option")
)

const (
	// workDir is in each destination from the start of a restore until its success.
	workDir   = "holdfast-restore"
	lostFound = "lost+found"
)

// destination is a directory that a restore fills.
type destination struct {
	*os.Root
	created []string // it and its parents, innermost first
	before  fs.FileInfo
	lock    *os.File // against a second restore
	resumed bool     // an earlier restore left its workDir
}

func checkEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	switch {
	case dir == "":
		return fmt.Errorf("%w: no target directory", ErrInvalid)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case errors.Is(err, syscall.ENOTDIR):
		return fmt.Errorf("%w: %s is not a directory", ErrInvalid, dir)
	case slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == workDir || e.Name() == repair.HeldDir }):
		return fmt.Errorf("%s %w: a restore is running there or was killed; if it was killed, continue with `holdfast restore --delta`, or delete the directory's contents", dir, ErrNotEmpty)
	case slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != lostFound }):
		return fmt.Errorf("%s %w: choose a new or empty directory", dir, ErrNotEmpty)
	}
	return err
}

func (j *job) checkSpace(need int64) error {
	dir := j.Dir
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return fmt.Errorf("check the free space of %s: %w", dir, err)
	}
	free := max(int64(st.Bavail*uint64(st.Bsize))-j.KeepFree, 0)
	if free >= need {
		return nil
	}
	err := fmt.Errorf("%w in %s: the restore needs %d MB, and %d MB are free", ErrNoSpace, dir, need>>20+1, free>>20)
	if j.KeepFree > 0 {
		return fmt.Errorf("%w beside the %d MB for a member's reserve; choose another disk", err, j.KeepFree>>20)
	}
	return err
}

// claimDir takes a directory for a tablespace, or for OID 0 the data. It must be empty, unless a
// delta restore may reuse it.
func (j *job) claimDir(ctx context.Context, oid uint32, dir string) (err error) {
	if j.Delta && oid != 0 && isWithin(dir, j.Dir) {
		return fmt.Errorf("%w: with --delta, %s cannot be inside the data directory", ErrInvalid, dir)
	}
	reuse := j.Delta && (oid == 0 || j.mayReuse(oid, dir))
	if err := checkEmpty(dir); err != nil && !reuse {
		return err
	}
	if reuse && oid != 0 {
		if other := j.otherUser(oid, dir); other != "" {
			return fmt.Errorf("%s %w, and --delta cannot overwrite it: %s has a tablespace there. Name another directory with --tablespace", dir, ErrNotEmpty, other)
		}
	}
	d := &destination{}
	for p := dir; ; p = filepath.Dir(p) {
		if _, err := os.Lstat(p); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		d.created = append(d.created, p)
	}
	err = os.MkdirAll(dir, 0o755)
	for _, p := range d.created {
		if err == nil {
			err = os.Chmod(p, 0o755) // whatever the umask, PostgreSQL's user must get through
		}
	}
	if err == nil {
		d.before, err = os.Stat(dir)
	}
	if err == nil {
		d.Root, err = os.OpenRoot(dir)
	}
	if err == nil {
		if err = d.take(reuse); err != nil {
			_ = d.Close()
		}
	}
	if err != nil {
		d.removeCreated()
		return err
	}
	j.dirs[oid] = d
	if err := d.Chmod(".", 0o700); err != nil {
		return fmt.Errorf("make %s private to user %s: %w", dir, j.install.User, err)
	}
	if err := j.install.Chown(d.Root, "."); err != nil {
		return fmt.Errorf("make %s private to user %s: %w", dir, j.install.User, err)
	}
	if !j.install.CanWrite(ctx, dir) {
		return cmp.Or(ctx.Err(), fmt.Errorf("%w: user %s cannot reach %s: choose a directory whose parents that user may enter", ErrInvalid, j.install.User, dir))
	}
	return nil
}

// take locks the directory and makes the work directory.
func (d *destination) take(reuse bool) (err error) {
	if d.lock, err = d.Open("."); err != nil {
		return err
	}
	if errors.Is(filelock.Try(d.lock), filelock.ErrLocked) {
		return fmt.Errorf("%s %w: another restore is running there", d.Name(), ErrNotEmpty)
	}
	d.resumed = reuse && exists(d.Name(), workDir)
	if d.resumed {
		if err := d.RemoveAll(workDir); err != nil {
			return err
		}
	}
	if err := d.Mkdir(workDir, 0o700); err != nil {
		return cmp.Or(checkEmpty(d.Name()), fmt.Errorf("write to %s: %w", d.Name(), err))
	}
	return nil
}

// Close releases the directory.
func (d *destination) Close() error {
	_ = d.lock.Close()
	return d.Root.Close()
}

func (d *destination) restoreOwner() {
	if st, ok := d.before.Sys().(*syscall.Stat_t); ok {
		_ = d.Chmod(".", d.before.Mode()) // each fails only where the change did
		_ = d.Lchown(".", int(st.Uid), int(st.Gid))
	}
}

func (d *destination) removeCreated() {
	for _, dir := range d.created {
		_ = os.Remove(dir) // fails if something else is in it by now
	}
}

// walk visits every entry of the destination, itself included.
func (d *destination) walk(visit func(name string, e fs.DirEntry) error) error {
	return fs.WalkDir(d.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if name == lostFound {
			return fs.SkipDir
		} else if err != nil {
			return err
		}
		return visit(name, e)
	})
}

// commit flushes every file and then removes the work directories.
func (j *job) commit(ctx context.Context) error {
	j.Progress.Report("flushing to disk", 0, 0)
	for _, d := range j.dirs {
		var g errgroup.Group
		g.SetLimit(16)
		err := d.walk(func(name string, e fs.DirEntry) error {
			if e.IsDir() || e.Type().IsRegular() {
				g.Go(func() error { return d.flush(name) })
			}
			return ctx.Err()
		})
		if err = cmp.Or(g.Wait(), err); err != nil {
			return err
		}
		err = cmp.Or(d.RemoveAll(workDir), d.flush("."))
		for _, dir := range d.created {
			err = cmp.Or(err, atomicfile.SyncDir(filepath.Dir(dir)))
		}
		if err != nil {
			return err
		}
	}
	if j.Delta {
		return repair.Unblock(j.data)
	}
	return nil
}

func (d *destination) flush(name string) error {
	f, err := d.Open(name)
	if err != nil {
		return err
	}
	return cmp.Or(f.Sync(), f.Close())
}

// rollBack returns every destination to its state before the restore.
func (j *job) rollBack() (err error) {
	for _, d := range j.dirs {
		entries, readErr := fs.ReadDir(d.FS(), ".")
		err = errors.Join(err, readErr)
		for _, e := range entries {
			if e.Name() != lostFound {
				err = errors.Join(err, d.RemoveAll(e.Name()))
			}
		}
		d.restoreOwner()
	}
	for range 2 { // one may have created another's parent
		for _, d := range j.dirs {
			d.removeCreated()
		}
	}
	return err
}

func (j *job) close() {
	for _, d := range j.dirs {
		_ = d.Close()
	}
}
