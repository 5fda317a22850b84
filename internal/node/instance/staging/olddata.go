package staging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// This file has the steps that use the old data directory before its replacement is complete.

// DeleteData gives the data directory up. It is renamed first, so that a partial one is never used.
func (sa *Area) DeleteData(l *Layout) error {
	if err := os.Rename(sa.DataDir, sa.oldDir()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return datadir.ExplainRenameError(err)
	}
	if err := atomicfile.SyncDir(filepath.Dir(sa.DataDir)); err != nil {
		return err
	}
	sa.walCache.Invalidate()
	if err := sa.removeDirectory(sa.oldDir()); err != nil {
		return err
	}
	if err := sa.removeOldCopies(l, nil); err != nil {
		return err
	}
	return sa.removeUnusedTablespaces()
}

// TakeData gives the data directory up by moving it to NewDir. From then on this node has none, to
// an agent of any release. An empty one takes its place, because postgres.data may be a link to it.
func (sa *Area) TakeData(l *Layout) error {
	if err := sa.MakeStages(l); err != nil {
		return err
	}
	if err := os.Rename(sa.DataDir, sa.NewDir()); err != nil {
		return datadir.ExplainRenameError(err)
	}
	sa.walCache.Invalidate()
	if err := sa.MakeDir(sa.DataDir, 0o700); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(filepath.Dir(sa.DataDir)); err != nil {
		return err
	}
	err := sa.User.As(func() error {
		data, err := os.OpenRoot(sa.NewDir())
		if err != nil {
			return err
		}
		if err := cmp.Or(repair.Block(data), data.Close()); err != nil {
			return err
		}
		for _, x := range l.Tablespaces {
			location, copies := sa.tablespaceOf(sa.NewDir(), x.OID)
			for _, dir := range copies {
				if slices.Contains(l.owned, location) || sa.isUnusedTablespace(location) {
					_ = os.Rename(dir, filepath.Join(x.Dir, filepath.Base(dir))) // otherwise it is fetched again
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return sa.removeOldCopies(l, nil)
}

// CopyData copies the data directory to NewDir and its tablespaces to the stages, for a repair.
func (sa *Area) CopyData(ctx context.Context, l *Layout, progress func(done, total int64)) error {
	if err := sa.MakeStages(l); err != nil {
		return err
	}
	if err := sa.MakeDir(sa.NewDir(), 0o700); err != nil {
		return err
	}
	trees := map[string]string{sa.DataDir: sa.NewDir()}
	for _, x := range l.Tablespaces {
		_, copies := sa.tablespaceOf(sa.DataDir, x.OID)
		for _, dir := range copies {
			trees[dir] = filepath.Join(x.Dir, filepath.Base(dir))
		}
	}
	var done, total int64
	for from := range trees {
		total += diskspace.TreeSize(from) - diskspace.TreeSize(filepath.Join(from, "pg_wal"))
	}
	copied := func(bytes int64) {
		done += bytes
		progress(done, max(done, total))
	}
	return sa.User.As(func() error {
		for from, to := range trees {
			if err := copyForRepair(ctx, from, to, copied); err != nil {
				return err
			}
		}
		return nil
	})
}

// tablespaceOf returns where dataDir has a tablespace, and this major version's directories there.
func (sa *Area) tablespaceOf(dataDir string, oid uint32) (location string, copies []string) {
	location, _ = os.Readlink(filepath.Join(dataDir, "pg_tblspc", fmt.Sprint(oid)))
	if !filepath.IsAbs(location) {
		return "", nil
	}
	copies, _ = disklayout.Copies(location, sa.tablespaceVersion())
	return filepath.Clean(location), slices.DeleteFunc(copies, func(dir string) bool { return !strings.HasPrefix(filepath.Base(dir), sa.tablespaceVersion()) })
}

// copyForRepair copies the directories and files below from, but nothing that lets the copy start.
// It passes over what it cannot read, which the repair fetches.
func copyForRepair(ctx context.Context, from, to string, copied func(bytes int64)) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, walkErr error) (err error) {
		name, _ := filepath.Rel(from, path)
		switch {
		case walkErr != nil, name == "PG_VERSION", name == "global/pg_control":
		case e.IsDir() && (name == "pg_wal" || e.Name() == "lost+found"):
			return fs.SkipDir
		case e.IsDir():
			err = os.MkdirAll(filepath.Join(to, name), 0o700)
		case e.Type().IsRegular():
			var bytes int64
			bytes, err = copyUnflushed(path, filepath.Join(to, name))
			copied(bytes)
		}
		if errors.Is(err, syscall.ENOSPC) {
			return err
		}
		return ctx.Err()
	})
}

// copyUnflushed shares the blocks where the file system can.
func copyUnflushed(from, to string) (int64, error) {
	in, err := os.Open(from)
	if err != nil {
		return 0, err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return 0, err
	}
	bytes, err := io.Copy(out, in)
	return bytes, cmp.Or(err, out.Close())
}
