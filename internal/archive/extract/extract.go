// Package extract writes the files of a base backup into directories: into empty ones, or over an
// earlier copy. It knows nothing of targets, WAL or recovery.
package extract

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/sys/uncached"
)

// Options says what to extract, and where. Nothing is written outside Roots.
type Options struct {
	Archive  *archive.Archive
	Backup   archive.Backup
	Roots    map[uint32]*os.Root // by tablespace OID; 0 is the data directory
	Jobs     int                 // objects that are read in parallel
	Progress archive.ProgressFunc

	// Omit chooses files that IntoEmpty creates as holes, which read as zeros. It may be nil.
	Omit func(pagelist.Entry) bool
}

// IntoEmpty extracts the backup into empty directories. own gets each new file while it is open.
func IntoEmpty(ctx context.Context, o Options, own func(*os.File) error) error {
	dirs := &emptyDirs{roots: o.Roots, own: own, omit: o.Omit}
	defer dirs.close()
	x := &extraction{Options: o, target: dirs, total: o.Backup.Size}
	if o.Omit != nil {
		if err := x.skipOmitted(ctx); err != nil {
			return err
		}
	}
	if err := x.run(ctx); err != nil {
		return err
	}
	_, err := o.Roots[0].Lstat(controlFile)
	return o.checkLastFile(err == nil)
}

const controlFile = "global/pg_control"

// checkLastFile looks for the last file of a backup, which is all that reveals a lost last tar of barman's.
func (o Options) checkLastFile(found bool) error {
	if !found {
		return &archive.DamageError{Key: path.Dir(o.Backup.Files[0].Key), Reason: "incomplete: no tar contains " + controlFile}
	}
	return nil
}

// target is a set of directories. It is safe for concurrent use.
type target interface {
	// create makes a file or a directory. It returns nil for a directory, and for a file that it leaves out.
	create(pagelist.Entry) (file, error)
	// open returns a file that has been created.
	open(pagelist.Path) file
	link(p pagelist.Path, to string) error
}

type file interface {
	io.WriterAt
	// finish closes the file. complete says that no more writes will follow.
	finish(complete bool) error
}

// extraction reads a chain from the newest backup back to the full one. The newest defines the
// files, and each page is written once, so it needs no more space than the result.
type extraction struct {
	Options
	target target
	files  pagelist.Assembly
	// needed is nil, or else files is already defined, and only the objects with these keys are read.
	needed map[string]bool
	// skipped has the keys of the objects that hold only omitted files.
	skipped map[string]bool

	total            int64 // bytes to write
	done, downloaded atomic.Int64
}

func (x *extraction) run(ctx context.Context) error {
	for i, b := range x.Backup.Chain() {
		objects, err := x.objectsOf(b)
		if err != nil {
			return err
		}
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(x.Jobs)
		for _, f := range objects {
			x.downloaded.Add(f.Size)
			g.Go(func() error { return x.readObject(ctx, f, i == 0 && x.needed == nil, x.decoders(len(objects))) })
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	if err := x.files.Check(); err != nil {
		return archive.Corrupt(x.Backup.Files[0].Key, err)
	}
	return nil
}

// objectsOf returns the tars and page lists of b that must be read, the largest first.
func (x *extraction) objectsOf(b archive.Backup) (objects []archive.File, err error) {
	for _, f := range b.Files {
		oid, isTar := f.Tar()
		dropped := isTar && x.Roots[oid] == nil
		if dropped && b.ID == x.Backup.ID {
			return nil, archive.Corrupt(f.Key, errors.New("backup.info does not list its tablespace"))
		}
		if f.HoldsData() && !dropped && !x.skipped[f.Key] && (x.needed == nil || x.needed[f.Key]) {
			objects = append(objects, f)
		}
	}
	slices.SortStableFunc(objects, func(a, b archive.File) int { return cmp.Compare(b.Size, a.Size) })
	return objects, nil
}

// decoders returns how many CPUs decompress each of so many objects. With two, decompression goes
// on during a write, and a CPU that has run out of objects helps with the last.
func (x *extraction) decoders(objects int) int {
	return max(min(2, x.Jobs), x.Jobs/objects)
}

func (x *extraction) readObject(ctx context.Context, f archive.File, defines bool, decoders int) error {
	o := &object{extraction: x, defines: defines, buf: uncached.Buffer(2 << 20)}
	err := x.Archive.ReadParallel(ctx, f, decoders, func(r io.Reader) error {
		if oid, isTar := f.Tar(); isTar {
			return o.readTar(oid, r)
		}
		return pagelist.Read(r, pagelist.Contents, o.entry)
	})
	if !archive.IsDamage(err) && (errors.Is(err, pagelist.ErrInvalid) || errors.Is(err, tar.ErrHeader)) {
		return archive.Corrupt(f.Key, err)
	}
	return err
}

// object applies one tar or page list.
type object struct {
	*extraction
	defines bool // its entries are those of the result
	buf     []byte
}

func (o *object) readTar(oid uint32, r io.Reader) error {
	page := make([]byte, pagelist.PageSize)
	for in := tar.NewReader(r); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("%w: %w", tar.ErrHeader, err) // Archive.Read overrides that if the download failed
		}
		if err := o.tarEntry(oid, h, pagelist.Split(in, h.Size, page)); errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("%w: %w", tar.ErrHeader, err)
		} else if err != nil {
			return err
		}
	}
}

func (o *object) tarEntry(oid uint32, h *tar.Header, pages pagelist.Source) error {
	p, isLink := pagelist.Path{Tablespace: oid, Name: path.Clean(h.Name)}, h.Typeflag == tar.TypeSymlink
	switch {
	case isLink && (!o.defines || p.Name == "pg_wal" || path.Dir(p.Name) == "pg_tblspc"): // a restore makes its own
		return nil
	case !filepath.IsLocal(p.Name), isLink && (path.IsAbs(h.Linkname) || strings.Contains(h.Linkname, "..")):
		return fmt.Errorf("%w: entry %q points outside the target directory", tar.ErrHeader, h.Name)
	case isLink:
		return o.target.link(p, h.Linkname)
	case h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeDir:
		return fmt.Errorf("%w: entry %q is neither a file nor a directory", tar.ErrHeader, h.Name)
	}
	return o.entry(pagelist.Entry{Path: p, Dir: h.Typeflag == tar.TypeDir, Size: h.Size}, pages)
}

func (o *object) entry(e pagelist.Entry, pages pagelist.Source) error {
	if o.defines {
		return o.define(e, pages)
	}
	if state := o.files.File(e.Path); !e.Dir && state != nil && !state.Complete() {
		return o.fill(o.target.open(e.Path), state, pages)
	}
	return nil
}

func (o *object) define(e pagelist.Entry, pages pagelist.Source) error {
	if o.Roots[e.Tablespace] == nil {
		return fmt.Errorf("%w: backup.info does not list tablespace %d", pagelist.ErrInvalid, e.Tablespace)
	}
	if e.Name == "lost+found" {
		return nil
	}
	out, err := o.target.create(e)
	if out == nil || err != nil {
		return err
	}
	files := &o.files
	if !o.Backup.Incremental() { // a tar has all pages, and one from BASE_BACKUP may have a file twice
		files = &pagelist.Assembly{}
	}
	state, err := files.Add(e)
	if err != nil {
		return errors.Join(err, out.finish(false))
	}
	return o.fill(out, state, pages)
}

func (o *object) fill(out file, state *pagelist.File, pages pagelist.Source) error {
	err := state.Fill(out, pagelist.Contents, pages, o.buf, func(n int) {
		o.Progress.Report("extracting the backup", min(o.done.Add(int64(n)), o.total), o.total)
	})
	closeErr := out.finish(state.Complete())
	return cmp.Or(err, closeErr)
}
