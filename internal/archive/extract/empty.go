package extract

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"sync"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/sys/uncached"
)

// emptyDirs is a target without files of its own.
type emptyDirs struct {
	roots map[uint32]*os.Root
	own   func(*os.File) error
	omit  func(pagelist.Entry) bool // may be nil

	mu     sync.Mutex
	opened map[pagelist.Path]*os.Root // saves a walk from the root for each file
}

// maxOpenDirs bounds the descriptors for a server with very many databases.
const maxOpenDirs = 256

// locate returns a directory, and the name of p in it. It creates p's parents, which may be in another object.
func (d *emptyDirs) locate(p pagelist.Path) (*os.Root, string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	root, parent := d.roots[p.Tablespace], pagelist.Path{Tablespace: p.Tablespace, Name: path.Dir(p.Name)}
	if dir := d.opened[parent]; dir != nil {
		return dir, path.Base(p.Name), nil
	}
	if err := root.MkdirAll(parent.Name, 0o700); err != nil || len(d.opened) == maxOpenDirs {
		return root, p.Name, err
	}
	dir, err := root.OpenRoot(parent.Name)
	if err != nil {
		return nil, "", err
	}
	if d.opened == nil {
		d.opened = map[pagelist.Path]*os.Root{}
	}
	d.opened[parent] = dir
	return dir, path.Base(p.Name), nil
}

func (d *emptyDirs) close() {
	for _, dir := range d.opened {
		_ = dir.Close() // nothing is written through it
	}
}

func (d *emptyDirs) create(e pagelist.Entry) (file, error) {
	if e.Dir {
		return nil, d.roots[e.Tablespace].MkdirAll(e.Name, 0o700)
	}
	f := &newFile{dirs: d, path: e.Path}
	if err := f.open(os.O_CREATE | os.O_TRUNC); err != nil {
		return nil, err
	}
	if err := d.own(f.file); err != nil {
		return nil, errors.Join(err, f.file.Close())
	}
	if d.omit != nil && d.omit(e) {
		err := f.file.Truncate(e.Size)
		return nil, errors.Join(err, f.file.Close())
	}
	repair.Reserve(f.file, e.Size)
	return f, nil
}

func (d *emptyDirs) open(p pagelist.Path) file { return &newFile{dirs: d, path: p} }

func (d *emptyDirs) link(p pagelist.Path, to string) error {
	dir, name, err := d.locate(p)
	if err != nil {
		return err
	}
	return dir.Symlink(to, name)
}

// newFile is opened at the first write. Most files of an increment have no pages.
type newFile struct {
	dirs *emptyDirs
	path pagelist.Path
	file *os.File
	out  uncached.Writer
}

func (f *newFile) open(flags int) error {
	dir, name, err := f.dirs.locate(f.path)
	if err != nil {
		return err
	}
	f.file, err = dir.OpenFile(name, os.O_WRONLY|flags, 0o600)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		pathErr.Path = f.path.Name
	}
	f.out = uncached.Writer{File: f.file}
	return err
}

func (f *newFile) WriteAt(p []byte, offset int64) (int, error) {
	if f.file == nil {
		if err := f.open(0); err != nil {
			return 0, err
		}
	}
	return f.out.WriteAt(p, offset)
}

func (f *newFile) finish(complete bool) error {
	if f.file == nil {
		return nil
	}
	if complete { // so that little is left for the final flush
		uncached.StartWriteback(f.file)
	}
	return f.file.Close()
}
