package bucket

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"
)

// directory is a bucket with one file per object.
type directory string

const (
	uploadPrefix   = ".upload-" // of files that Put has not renamed yet
	abandonedAfter = 24 * time.Hour
)

var errUnmounted = fmt.Errorf("%w: check the path, or create or mount the directory", ErrNoBucket)

func unchanged(err error) error { return err }

func (d directory) URL() string { return "file://" + strings.TrimSuffix(string(d), "/") }

// do runs op in the bucket's directory and classifies its error.
func (d directory) do(ctx context.Context, verb, key string, op func(*os.Root) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	root, err := os.OpenRoot(string(d))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", d.URL(), errUnmounted)
	}
	if err == nil {
		err = errors.Join(op(root), root.Close())
	}
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: run as the owner of the directory (%w)", ErrDenied, err)
	}
	if err != nil {
		return fmt.Errorf("%s %s/%s: %w", verb, d.URL(), key, err)
	}
	return nil
}

func (d directory) Put(ctx context.Context, key string, body io.Reader) error {
	if err := checkKeys(key); err != nil {
		return err
	}
	return d.do(ctx, "write", key, func(root *os.Root) error {
		temp := path.Join(path.Dir(key), uploadPrefix+rand.Text())
		f, err := createFile(root, temp)
		if err != nil {
			return err
		}
		if _, err = io.Copy(f, body); err == nil {
			err = cmp.Or(inheritOwner(root, temp), f.Sync(), ctx.Err())
		}
		if err = cmp.Or(err, f.Close()); err == nil {
			err = root.Rename(temp, key)
		}
		if err != nil {
			_ = root.Remove(temp)
			return err
		}
		return syncDir(root, path.Dir(key))
	})
}

// createFile creates a file and its parents. It retries because a concurrent
// Delete removes empty directories.
func createFile(root *os.Root, name string) (f *os.File, err error) {
	for range 10 {
		f, err = root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if !errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err := makeDirs(root, path.Dir(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return f, err
}

func makeDirs(root *os.Root, dir string) error {
	if dir == "." {
		return nil
	}
	if err := makeDirs(root, path.Dir(dir)); err != nil {
		return err
	}
	if err := root.Mkdir(dir, 0o700); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return cmp.Or(inheritOwner(root, dir), syncDir(root, path.Dir(dir)))
}

// inheritOwner gives what root creates to the owner of its directory, so that a
// command run with sudo does not lock the usual writer out.
func inheritOwner(root *os.Root, name string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	info, err := root.Stat(path.Dir(name))
	if err != nil {
		return err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Uid != 0 {
		_ = root.Lchown(name, int(st.Uid), int(st.Gid)) // NFS with root_squash refuses
	}
	return nil
}

func syncDir(root *os.Root, dir string) error {
	f, err := root.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

func (d directory) Get(ctx context.Context, key string) (body io.ReadCloser, err error) {
	if err := checkKeys(key); err != nil {
		return nil, err
	}
	f, err := persist(ctx, unchanged, func() (*os.File, error) { return d.open(ctx, key) })
	if err != nil {
		return nil, err
	}
	return &fileReader{ctx: ctx, from: d, key: key, file: f}, nil
}

func (d directory) open(ctx context.Context, key string) (f *os.File, err error) {
	err = d.do(ctx, "read", key, func(root *os.Root) error {
		if f, err = root.Open(key); errors.Is(err, fs.ErrNotExist) {
			return ErrNotFound
		}
		return err
	})
	return f, err
}

// fileReader is an object's body. It opens the file again after a network file system failed.
type fileReader struct {
	ctx    context.Context
	from   directory
	key    string
	file   *os.File
	offset int64
}

func (r *fileReader) Read(p []byte) (int, error) {
	failed := false
	n, err := persist(r.ctx, unchanged, func() (int, error) {
		if failed {
			f, err := r.from.open(r.ctx, r.key)
			if err != nil {
				return 0, err
			}
			_, r.file = r.file.Close(), f
		}
		failed = true
		return r.file.ReadAt(p, r.offset)
	})
	r.offset += int64(n)
	return n, err
}

func (r *fileReader) Close() error { return r.file.Close() }

func (d directory) List(ctx context.Context, prefix, after string) ([]Object, error) {
	return d.ListFirst(ctx, prefix, after, math.MaxInt)
}

func (d directory) ListFirst(ctx context.Context, prefix, after string, n int) ([]Object, error) {
	return persist(ctx, unchanged, func() ([]Object, error) {
		l := listing{prefix: prefix, after: after, limit: n}
		err := d.do(ctx, "list", prefix, func(root *os.Root) error { return l.walk(ctx, root, path.Dir(prefix)) })
		return l.objects, err
	})
}

// listing collects files in key order, and reads only the directories that can hold one.
type listing struct {
	prefix, after string
	limit         int
	objects       []Object
}

func (l *listing) walk(ctx context.Context, root *os.Root, dir string) error {
	entries, err := fs.ReadDir(root.FS(), dir)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) && dir != "." {
		return nil
	} else if err != nil {
		return err
	}
	suffix := func(e fs.DirEntry) string {
		if e.IsDir() {
			return "/"
		}
		return ""
	}
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name()+suffix(a), b.Name()+suffix(b)) })
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		switch key := name + suffix(e); {
		case len(l.objects) >= l.limit:
			return nil
		case !strings.HasPrefix(key, l.prefix):
		case e.IsDir() && (key > l.after || strings.HasPrefix(l.after, key)):
			err = l.walk(ctx, root, name)
		case !e.IsDir() && key > l.after && !strings.HasPrefix(e.Name(), uploadPrefix):
			var info fs.FileInfo
			if info, err = e.Info(); err == nil {
				l.objects = append(l.objects, Object{key, info.Size(), info.ModTime()})
			}
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return ctx.Err()
}

func (d directory) Delete(ctx context.Context, keys ...string) error {
	if err := checkKeys(keys...); err != nil {
		return err
	}
	return d.do(ctx, "delete from", "", func(root *os.Root) error {
		dirs := map[string]bool{}
		for _, key := range keys {
			if err := root.Remove(key); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			dirs[path.Dir(key)] = true
		}
		for dir := range dirs {
			if err := syncDir(root, dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			tidy(root, dir)
		}
		return nil
	})
}

// tidy removes abandoned uploads from dir, then dir and its parents if empty.
func tidy(root *os.Root, dir string) {
	entries, _ := fs.ReadDir(root.FS(), dir)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), uploadPrefix) {
			continue
		}
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > abandonedAfter {
			_ = root.Remove(path.Join(dir, e.Name()))
		}
	}
	for dir != "." && root.Remove(dir) == nil {
		dir = path.Dir(dir)
	}
}
