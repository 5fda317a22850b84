// Package repair makes an existing data directory equal to a base backup, and writes only the pages
// that differ. It compares contents, never sizes, times, LSNs or data checksums. The result is the
// backup byte for byte, whatever the directory held, so an interrupted repair is simply repeated.
// The one exception is a standby's sound page that only lacks some of the source's hint bits.
package repair

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

const (
	// HeldDir is in a data directory during a repair, and has the files without which nothing starts it.
	HeldDir = "holdfast-repair"

	versionFile = "PG_VERSION"
	controlFile = "global/pg_control"
	lostFound   = "lost+found"
	pageSize    = pagelist.PageSize
)

// heldFiles are in the order in which they are taken away.
var heldFiles = []string{versionFile, controlFile}

func held(name string) string { return HeldDir + "/" + path.Base(name) }

// Block durably keeps PostgreSQL and its tools from using a data directory. It can be repeated.
func Block(data *os.Root) error {
	if err := data.MkdirAll(HeldDir, 0o700); err != nil {
		return err
	}
	for _, name := range heldFiles {
		if _, err := data.Lstat(name); err != nil {
			continue
		}
		if err := cmp.Or(data.Rename(name, held(name)), flush(data, HeldDir), flush(data, path.Dir(name))); err != nil {
			return err
		}
	}
	return flush(data, ".")
}

// Unblock undoes Block. The directory must be complete and flushed.
func Unblock(data *os.Root) error {
	for _, name := range slices.Backward(heldFiles) {
		if err := cmp.Or(data.Rename(held(name), name), flush(data, path.Dir(name))); err != nil {
			return err
		}
	}
	return cmp.Or(data.RemoveAll(HeldDir), flush(data, "."))
}

// Identify returns the major version and the system identifier of a data directory, also of a
// blocked one. Each is zero if it cannot be read.
func Identify(dir string) (version string, system uint64) {
	read := func(name string) []byte {
		data, err := os.ReadFile(path.Join(dir, name))
		if err != nil {
			data, _ = os.ReadFile(path.Join(dir, held(name)))
		}
		return data
	}
	control, _ := wal.ParseControl(read(controlFile))
	return strings.Trim(string(read(versionFile)), "\n\x00"), control.System
}

func flush(root *os.Root, name string) error {
	f, err := root.Open(name)
	if err != nil {
		return err
	}
	return cmp.Or(f.Sync(), f.Close())
}

// Dir is a data directory under repair. The steps are Begin, Place and writes for each of the
// backup's entries, Prune, Flush and Unblock. It is safe for concurrent use.
type Dir struct {
	roots   map[uint32]*os.Root // by tablespace OID; 0 is the data directory
	ignored []string
	written atomic.Int64

	mu     sync.Mutex
	placed map[pagelist.Path]bool
}

// Begin blocks the data directory. The repair leaves the ignored names at the top of each root alone.
//
// It removes links, because a write through one would change another directory's file.
func Begin(ctx context.Context, roots map[uint32]*os.Root, ignored ...string) (*Dir, error) {
	d := &Dir{roots: roots, ignored: append(slices.Clip(ignored), HeldDir, lostFound), placed: map[pagelist.Path]bool{}}
	if err := Block(roots[0]); err != nil {
		return nil, err
	}
	for _, name := range heldFiles { // they may be links too
		if info, err := roots[0].Lstat(held(name)); err == nil && !isPlainFile(info) {
			if err := roots[0].RemoveAll(held(name)); err != nil {
				return nil, err
			}
		}
	}
	return d, d.walk(ctx, func(p pagelist.Path, info fs.FileInfo) error {
		if info.IsDir() || isPlainFile(info) {
			return nil
		}
		return roots[p.Tablespace].Remove(p.Name)
	})
}

func isPlainFile(info fs.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && info.Mode().IsRegular() && st.Nlink == 1
}

// Ignores reports whether the repair leaves this path alone.
func (d *Dir) Ignores(p pagelist.Path) bool {
	top, _, _ := strings.Cut(p.Name, "/")
	return slices.Contains(d.ignored, top)
}

func (d *Dir) walk(ctx context.Context, visit func(pagelist.Path, fs.FileInfo) error) error {
	for oid, root := range d.roots {
		err := fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
			p := pagelist.Path{Tablespace: oid, Name: name}
			if err != nil || name == "." {
				return err
			}
			if d.Ignores(p) || e.Name() == lostFound {
				if e.IsDir() {
					return fs.SkipDir
				}
				return nil
			}
			info, err := root.Lstat(name)
			if err = cmp.Or(ctx.Err(), err); err != nil {
				return err
			}
			return visit(p, info)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// locate returns where a file of the backup is during the repair.
func (d *Dir) locate(p pagelist.Path) (*os.Root, string) {
	if p.Tablespace == 0 && slices.Contains(heldFiles, p.Name) {
		return d.roots[0], held(p.Name)
	}
	return d.roots[p.Tablespace], p.Name
}

// Has reports whether p has been placed.
func (d *Dir) Has(p pagelist.Path) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.placed[p]
}

// Place gives an entry its type and size, and returns how many bytes of the former file are left.
func (d *Dir) Place(e pagelist.Entry) (kept int64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	root, name := d.locate(e.Path)
	if root == nil {
		return 0, errors.Join(pagelist.ErrInvalid, errors.New(e.Name+" is in a tablespace that the backup does not list"))
	} else if e.Dir {
		return 0, d.placeDir(e.Path)
	}
	if err := d.placeDir(pagelist.Path{Tablespace: e.Tablespace, Name: path.Dir(e.Name)}); err != nil {
		return 0, err
	}
	f, err := root.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EISDIR) {
		if err = root.RemoveAll(name); err == nil {
			f, err = root.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
		}
	}
	if err != nil {
		return 0, err
	}
	d.placed[e.Path] = true
	info, err := f.Stat()
	if err != nil {
		return 0, cmp.Or(err, f.Close())
	}
	dropCache(f)
	if info.Size() != e.Size {
		Reserve(f, e.Size)
		err = f.Truncate(e.Size)
	}
	if err == nil && info.Mode().Perm() != 0o600 {
		err = f.Chmod(0o600)
	}
	return min(info.Size(), e.Size), cmp.Or(err, f.Close())
}

// PlaceLink makes a symbolic link.
func (d *Dir) PlaceLink(p pagelist.Path, target string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.placed[p] = true
	root := d.roots[p.Tablespace]
	if err := d.placeDir(pagelist.Path{Tablespace: p.Tablespace, Name: path.Dir(p.Name)}); err != nil {
		return err
	}
	if err := root.RemoveAll(p.Name); err != nil {
		return err
	}
	return root.Symlink(target, p.Name)
}

// placeDir makes a directory and its parents. The caller holds d.mu.
func (d *Dir) placeDir(p pagelist.Path) error {
	if p.Name == "." || d.placed[p] {
		return nil
	}
	if err := d.placeDir(pagelist.Path{Tablespace: p.Tablespace, Name: path.Dir(p.Name)}); err != nil {
		return err
	}
	d.placed[p] = true
	root := d.roots[p.Tablespace]
	if info, err := root.Lstat(p.Name); err == nil && info.IsDir() {
		return root.Chmod(p.Name, 0o700)
	}
	if err := root.RemoveAll(p.Name); err != nil {
		return err
	}
	return root.Mkdir(p.Name, 0o700)
}

// Prune removes what has not been placed.
func (d *Dir) Prune(ctx context.Context) error {
	return d.walk(ctx, func(p pagelist.Path, info fs.FileInfo) error {
		if d.Has(p) {
			return nil
		}
		err := d.roots[p.Tablespace].RemoveAll(p.Name)
		if err == nil && info.IsDir() {
			return fs.SkipDir
		}
		return err
	})
}

// Flush makes every file durable, including those that an interrupted attempt wrote.
func (d *Dir) Flush(ctx context.Context) error {
	var g errgroup.Group
	g.SetLimit(16)
	start := func(root *os.Root, name string) { g.Go(func() error { return flush(root, name) }) }
	for _, root := range d.roots {
		start(root, ".")
	}
	for _, name := range heldFiles {
		start(d.roots[0], held(name))
	}
	err := d.walk(ctx, func(p pagelist.Path, info fs.FileInfo) error {
		if info.IsDir() || info.Mode().IsRegular() {
			start(d.roots[p.Tablespace], p.Name)
		}
		return nil
	})
	return cmp.Or(g.Wait(), err)
}

// Written returns the bytes that the repair has written.
func (d *Dir) Written() int64 { return d.written.Load() }

// File is a placed file, for one goroutine. It is opened at the first use.
type File struct {
	dir  *Dir
	path pagelist.Path
	file *os.File
	page [pageSize]byte
}

// Open returns a file that must be closed.
func (d *Dir) Open(p pagelist.Path) *File { return &File{dir: d, path: p} }

func (f *File) open() (err error) {
	if f.file == nil {
		root, name := f.dir.locate(f.path)
		f.file, err = root.OpenFile(name, os.O_RDWR, 0)
	}
	return err
}

// Page returns page n until the next call, or nil if it cannot be read. Such a page differs.
func (f *File) Page(n int64, length int) []byte {
	if f.open() != nil {
		return nil
	}
	if _, err := f.file.ReadAt(f.page[:length], n*pageSize); err != nil {
		return nil
	}
	return f.page[:length]
}

// WriteAt writes those pages of data that differ. The offset is that of a page.
func (f *File) WriteAt(data []byte, offset int64) (int, error) {
	for page := range slices.Chunk(data, pageSize) {
		if n := offset / pageSize; !bytes.Equal(f.Page(n, len(page)), page) {
			if err := f.write(n, page); err != nil {
				return 0, err
			}
		}
		offset += pageSize
	}
	return len(data), nil
}

func (f *File) write(n int64, page []byte) error {
	if err := f.open(); err != nil {
		return err
	}
	f.dir.written.Add(int64(len(page)))
	_, err := f.file.WriteAt(page, n*pageSize)
	return err
}

// Close closes the file.
func (f *File) Close() error {
	if f.file == nil {
		return nil
	}
	return f.file.Close()
}
