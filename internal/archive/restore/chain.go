package restore

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
)

// applyChain puts an incremental backup together, from it back to its full backup. It writes each
// page once and creates no file that the backup lacks, so it needs no more space than the result.
//
// If needed is set, files are already defined, and only the objects that it accepts are read.
func (j *job) applyChain(ctx context.Context, files *pagelist.Assembly, needed func(archive.File) bool, total int64) error {
	wrote := j.extractionProgress(total)
	for i, b := range j.backup.Chain() {
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(j.jobs())
		for _, f := range largestFirst(b.Files) {
			oid, isTar := f.Tar()
			if !f.IsPages() && (!isTar || j.dirs[oid] == nil) { // a dropped tablespace is not needed
				continue
			}
			if needed != nil && !needed(f) {
				continue
			}
			j.downloaded.Add(f.Size)
			g.Go(func() error {
				a := assembler{dirs: j.dirs, repair: j.repair, files: files, newest: i == 0 && needed == nil, buf: make([]byte, 512<<10), wrote: wrote}
				err := j.archive.Read(ctx, f, func(r io.Reader) error {
					if isTar {
						return a.readTar(oid, r)
					}
					return pagelist.Read(r, pagelist.Contents, a.entry)
				})
				if !archive.IsDamage(err) && (errors.Is(err, pagelist.ErrInvalid) || errors.Is(err, tar.ErrHeader)) {
					return archive.Corrupt(f.Key, err)
				}
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	if err := files.Check(); err != nil {
		return archive.Corrupt(j.backup.Files[0].Key, err)
	}
	return nil
}

// assembler applies one object of a chain.
type assembler struct {
	dirs   map[uint32]*destination
	repair *repair.Dir // nil unless dirs have files already
	files  *pagelist.Assembly
	newest bool // the object defines files
	buf    []byte
	wrote  func(n int)
}

func (a assembler) readTar(oid uint32, r io.Reader) error {
	page := make([]byte, pagelist.PageSize)
	for in := tar.NewReader(r); ; {
		h, err := in.Next()
		if err == nil && h.Typeflag == tar.TypeReg {
			err = a.entry(pagelist.Entry{Path: pagelist.Path{Tablespace: oid, Name: path.Clean(h.Name)}, Size: h.Size}, pagelist.Split(in, h.Size, page))
		}
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case errors.Is(err, io.ErrUnexpectedEOF):
			return fmt.Errorf("%w: %w", tar.ErrHeader, err)
		case err != nil:
			return err
		}
	}
}

func (a assembler) entry(e pagelist.Entry, pages pagelist.Source) error {
	if a.newest {
		if err := a.create(e); err != nil {
			return err
		}
	}
	file := a.files.File(e.Path)
	if e.Dir || file == nil || file.Complete() {
		return nil
	}
	if a.repair != nil {
		out := a.repair.Open(e.Path)
		return cmp.Or(file.Fill(out, pagelist.Contents, pages, a.buf, a.wrote), out.Close())
	}
	out := &lazyFile{root: a.dirs[e.Tablespace].Root, name: e.Name}
	return cmp.Or(file.Fill(out, pagelist.Contents, pages, a.buf, a.wrote), out.Close())
}

func (a assembler) create(e pagelist.Entry) error {
	d := a.dirs[e.Tablespace]
	switch {
	case d == nil:
		return fmt.Errorf("%w: backup.info does not list tablespace %d", pagelist.ErrInvalid, e.Tablespace)
	case e.Name == lostFound, a.repair != nil && a.repair.Ignores(e.Path):
		return nil
	case a.repair != nil:
		_, err := a.repair.Place(e)
		if err == nil && !e.Dir {
			_, err = a.files.Add(e)
		}
		return err
	case e.Dir:
		return d.MkdirAll(e.Name, 0o700)
	}
	if _, err := a.files.Add(e); err != nil {
		return err
	}
	const flags = os.O_WRONLY | os.O_CREATE | os.O_TRUNC
	f, err := d.OpenFile(e.Name, flags, 0o600)
	if errors.Is(err, os.ErrNotExist) { // its directory may be in another part
		if err = d.MkdirAll(path.Dir(e.Name), 0o700); err == nil {
			f, err = d.OpenFile(e.Name, flags, 0o600)
		}
	}
	if err != nil {
		return err
	}
	repair.Reserve(f, e.Size)
	return f.Close()
}

// lazyFile opens a file at the first write. Most files of an increment have no pages.
type lazyFile struct {
	root *os.Root
	name string
	file *os.File
}

func (l *lazyFile) WriteAt(p []byte, offset int64) (n int, err error) {
	if l.file == nil {
		if l.file, err = l.root.OpenFile(l.name, os.O_WRONLY, 0); err != nil {
			return 0, err
		}
	}
	return l.file.WriteAt(p, offset)
}

func (l *lazyFile) Close() error {
	if l.file == nil {
		return nil
	}
	return l.file.Close()
}
