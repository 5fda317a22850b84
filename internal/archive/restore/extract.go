package restore

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
)

// extractNew unpacks the base backup into empty destinations.
func (j *job) extractNew(ctx context.Context) error {
	if err := j.claimDir(ctx, 0, j.Dir); err != nil {
		return err
	}
	j.data = j.dirs[0].Root
	err := j.claimTablespaces(ctx)
	if err == nil && len(j.dirs) == 1 { // tablespaces may be on other disks
		err = checkSpace(j.Dir, j.backup.Size+3*int64(j.backup.SegmentSize))
	}
	if err != nil {
		return err
	}
	return j.extractAll(ctx)
}

func (j *job) extractAll(ctx context.Context) error {
	if j.backup.Incremental() {
		return j.applyChain(ctx, &pagelist.Assembly{}, nil, j.backup.Size)
	}
	return j.extractTars(ctx)
}

// extract puts the base backup into its destinations.
func (j *job) extract(ctx context.Context) error {
	fill, hasControl := j.extractNew, func() bool { return exists(j.Dir, "global/pg_control") }
	if j.Delta {
		fill, hasControl = j.extractDelta, func() bool { return j.repair.Has(pagelist.Path{Name: "global/pg_control"}) }
	}
	err := fill(ctx)
	if err != nil {
		return err
	}
	// It is the last file of a backup, which is all that reveals a lost last tar of barman's.
	if !hasControl() {
		return &archive.DamageError{Key: path.Dir(j.backup.Files[0].Key), Reason: "incomplete: no tar contains global/pg_control"}
	}
	for _, dir := range []string{"pg_wal/archive_status", "pg_tblspc"} {
		if err := j.data.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	for _, t := range j.result.Tablespaces {
		if err := j.linkTablespace(t); err != nil {
			return err
		}
	}
	for _, d := range j.dirs {
		if err := d.walk(func(name string, _ fs.DirEntry) error {
			j.hasUnlogged = j.hasUnlogged || strings.HasSuffix(name, "_init")
			return j.install.Chown(d.Root, name)
		}); err != nil {
			return err
		}
	}
	return nil
}

func largestFirst(files []archive.File) []archive.File {
	return slices.SortedFunc(slices.Values(files), func(a, b archive.File) int { return cmp.Compare(b.Size, a.Size) })
}

// extractionProgress returns a function that reports each write.
func (j *job) extractionProgress(total int64) func(bytes int) {
	var done atomic.Int64
	return func(n int) { j.Progress.Report("extracting the backup", min(done.Add(int64(n)), total), total) }
}

func (j *job) extractTars(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(j.jobs())
	wrote := j.extractionProgress(j.backup.Size)
	for _, f := range largestFirst(j.backup.Files) {
		oid, ok := f.Tar()
		if !ok {
			continue
		}
		g.Go(func() error {
			if j.dirs[oid] == nil {
				return archive.Corrupt(f.Key, errors.New("backup.info does not list its tablespace"))
			}
			u := unpacker{root: j.dirs[oid].Root, oid: oid, repair: j.repair, key: f.Key, buf: make([]byte, 512<<10), wrote: wrote}
			j.downloaded.Add(f.Size)
			return j.archive.Read(ctx, f, u.unpack)
		})
	}
	return g.Wait()
}

// unpacker extracts one tar. It never writes outside root.
type unpacker struct {
	root   *os.Root
	oid    uint32
	repair *repair.Dir // nil unless root has files already
	key    string
	buf    []byte
	wrote  func(n int)
}

func (u unpacker) unpack(r io.Reader) error {
	for in := tar.NewReader(r); ; {
		header, err := in.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return u.corrupt(err)
		}
		if err := u.entry(header, in); err != nil {
			return err
		}
	}
}

// corrupt blames the tar. Archive.Read overrides that if the download failed.
func (u unpacker) corrupt(err error) error {
	if archive.IsDamage(err) {
		return err
	}
	return archive.Corrupt(u.key, err)
}

func (u unpacker) entry(h *tar.Header, contents io.Reader) error {
	name, link := path.Clean(h.Name), h.Typeflag == tar.TypeSymlink
	switch {
	case link && (name == "pg_wal" || path.Dir(name) == "pg_tblspc"): // the restore makes its own
		return nil
	case !filepath.IsLocal(name), link && (path.IsAbs(h.Linkname) || strings.Contains(h.Linkname, "..")):
		return u.corrupt(fmt.Errorf("entry %q points outside the target directory", h.Name))
	case name == lostFound:
		return nil
	case u.repair != nil && (h.Typeflag == tar.TypeDir || h.Typeflag == tar.TypeReg):
		return u.repairEntry(pagelist.Entry{Path: pagelist.Path{Tablespace: u.oid, Name: name}, Dir: h.Typeflag == tar.TypeDir, Size: h.Size}, contents)
	case u.repair != nil && link:
		return u.repair.PlaceLink(pagelist.Path{Tablespace: u.oid, Name: name}, h.Linkname)
	case h.Typeflag == tar.TypeDir:
		return u.root.MkdirAll(name, 0o700)
	case link:
		if err := u.root.MkdirAll(path.Dir(name), 0o700); err != nil {
			return err
		}
		return u.root.Symlink(h.Linkname, name)
	case h.Typeflag != tar.TypeReg:
		return u.corrupt(fmt.Errorf("entry %q is neither a file nor a directory", h.Name))
	}
	if err := u.root.MkdirAll(path.Dir(name), 0o700); err != nil { // it may be in another tar
		return err
	}
	f, err := u.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return cmp.Or(u.copy(f, contents, h.Size), f.Close())
}

func (u unpacker) repairEntry(e pagelist.Entry, contents io.Reader) error {
	if u.repair.Ignores(e.Path) {
		return nil
	}
	if _, err := u.repair.Place(e); err != nil || e.Dir {
		return err
	}
	f := u.repair.Open(e.Path)
	return cmp.Or(u.copy(io.NewOffsetWriter(f, 0), contents, e.Size), f.Close())
}

func (u unpacker) copy(f io.Writer, contents io.Reader, size int64) error {
	for size > 0 {
		n, err := io.ReadFull(contents, u.buf[:min(size, int64(len(u.buf)))])
		if err != nil {
			return u.corrupt(err)
		}
		if _, err := f.Write(u.buf[:n]); err != nil {
			return err
		}
		size -= int64(n)
		u.wrote(n)
	}
	return nil
}
