// Package atomicfile replaces files so that a reader, or a restart after a
// crash, sees either the old content or the new one.
package atomicfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// Options adjusts a write. The zero value is a durable write as the current user.
type Options struct {
	// NoSync skips flushing. The write is then atomic for readers, but not across a power loss.
	NoSync bool
	// Owner, if set, owns the file before it appears under its name.
	Owner *Owner
}

// Owner is a numeric user and group.
type Owner struct{ UID, GID int }

// Write durably replaces path with data. The umask does not apply to perm.
func Write(path string, data []byte, perm fs.FileMode) error {
	return Options{}.Write(path, data, perm)
}

// WriteFunc durably replaces path with what write produces. If write fails, path is unchanged.
func WriteFunc(path string, perm fs.FileMode, write func(io.Writer) error) error {
	return Options{}.WriteFunc(path, perm, write)
}

// Write replaces path with data.
func (o Options) Write(path string, data []byte, perm fs.FileMode) error {
	return o.WriteFunc(path, perm, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
}

// WriteFunc replaces path with what write produces.
func (o Options) WriteFunc(path string, perm fs.FileMode, write func(io.Writer) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err = errors.Join(o.fill(f, perm, write), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return fmt.Errorf("write %s: %w", path, err)
	}
	if o.NoSync {
		return nil
	}
	return SyncDir(filepath.Dir(path))
}

func (o Options) fill(f *os.File, perm fs.FileMode, write func(io.Writer) error) error {
	if err := write(f); err != nil {
		return err
	}
	if err := f.Chmod(perm); err != nil {
		return err
	}
	if o.Owner != nil {
		if err := f.Chown(o.Owner.UID, o.Owner.GID); err != nil {
			return err
		}
	}
	if o.NoSync {
		return nil
	}
	return f.Sync()
}

// SyncDir flushes a directory, which makes creations, renames and removals in it durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
