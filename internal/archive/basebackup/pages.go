package basebackup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// Every file is compared by content. A page's LSN would miss changes, such as a cleared bit in
// the visibility map, and so would a file's size and time.

// chooseParent prepares an incremental backup. An error says why it must be a full one.
func (j *job) chooseParent(ctx context.Context) error {
	j.Progress.Report("reading the last backup's page hashes", 0, 0)
	c, err := j.archive.LoadFrom(ctx, archive.Start{})
	if err != nil {
		return err
	}
	parent, err := c.NextParent()
	if err != nil {
		return err
	}
	table, err := pagelist.NewTable(j.ScratchDir)
	if err == nil && j.CheckScratch != nil {
		err = j.CheckScratch(parent.Size / pagelist.PageSize * pagelist.HashSize)
	}
	var key archive.HashKey
	if err == nil {
		key, err = j.archive.ReadHashes(ctx, parent, j.Secret, table)
	}
	if err == nil {
		j.backup.BuildOn(parent)
		j.parent, j.hashKey = table, key
	} else if table != nil {
		_ = table.Close()
	}
	return err
}

// readEntry reads a tar entry, and passes the pages that this backup stores to store.
func (j *job) readEntry(e pagelist.Entry, contents io.Reader, store func(n int64, page []byte) error) error {
	j.hashes.Begin(e)
	j.entries++
	if e.Dir {
		return nil
	}
	unchanged := func([]byte) (bool, error) { return false, nil }
	if j.parent != nil {
		unchanged = j.parent.Compare(e.Path)
	}
	for next := pagelist.Split(contents, e.Size, j.page[:]); ; {
		n, page, err := next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		hash := j.hasher.Hash(page)
		same, err := unchanged(hash)
		if err == nil && !same {
			err = errors.Join(j.hashes.Page(n, hash), store(n, page))
			j.noteZeroed(e, n, page)
		}
		if err != nil {
			return err
		}
		if e.Name == "backup_label" {
			j.backup.Label += string(page)
		}
		j.backup.Size += int64(len(page))
		if n%32 == 0 {
			j.Progress.Report("copying data", j.backup.Size, max(j.estimate, j.backup.Size))
		}
	}
}

func (j *job) noteZeroed(e pagelist.Entry, n int64, page []byte) {
	if j.Zeroed == nil || len(page) < pagelist.PageSize || slices.ContainsFunc(page, func(b byte) bool { return b != 0 }) {
		return
	}
	if e.Tablespace != 0 {
		e.Name = fmt.Sprintf("pg_tblspc/%d/%s", e.Tablespace, e.Name)
	}
	j.Zeroed(e.Name, n)
}

func entryOf(oid uint32, h *tar.Header) pagelist.Entry {
	return pagelist.Entry{Path: pagelist.Path{Tablespace: oid, Name: path.Clean(h.Name)}, Dir: h.Typeflag == tar.TypeDir, Size: h.Size}
}

// uploadChanges stores every entry of the server's tar, with the pages that have changed. It
// splits between files, so that a restore can apply the parts in parallel.
func (j *job) uploadChanges(ctx context.Context, oid uint32, in *entries) error {
	seen := map[pagelist.Path]bool{}
	for in.err == nil {
		err := j.upload(ctx, archive.PagesName(len(j.backup.Files)), func(w io.Writer) error {
			out := pagelist.NewWriter(w, pagelist.Contents)
			for size := int64(0); in.err == nil && size < j.PartSize; in.next() {
				e := entryOf(oid, in.header)
				if seen[e.Path] && !e.Dir { // it was replaced while the server read its directory
					return fmt.Errorf("the server sent %s twice: take another backup", e.Name)
				}
				seen[e.Path] = true
				out.Begin(e)
				err := j.readEntry(e, in, func(n int64, page []byte) error {
					size += int64(len(page))
					return out.Page(n, page)
				})
				if err != nil {
					return err
				}
			}
			return out.Close()
		})
		if err != nil {
			return err
		}
	}
	return nil
}
