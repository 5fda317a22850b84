package basebackup

import (
	"archive/tar"
	"io"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// container is the format of a part: a tar in a full backup, and a page list in an increment.
type container interface {
	begin(*datafiles.File) error
	page(n int64, data []byte) error
	end() error
}

type pageContainer struct{ list *pagelist.Writer }

func (c pageContainer) begin(f *datafiles.File) error {
	c.list.Begin(f.Entry)
	return nil
}

func (c pageContainer) page(n int64, data []byte) error { return c.list.Page(n, data) }
func (c pageContainer) end() error                      { return c.list.Close() }

// tarContainer needs every page of a file.
type tarContainer struct {
	tar      *tar.Writer
	uid, gid int
	needsTop bool
}

// newTarContainer begins a tar. The first of a tablespace has an entry for its top directory, from
// which barman takes the mode and the owner.
func newTarContainer(w io.Writer, l *datafiles.Listing, first bool) *tarContainer {
	return &tarContainer{tar: tar.NewWriter(w), uid: l.UID, gid: l.GID, needsTop: first}
}

func (c *tarContainer) begin(f *datafiles.File) error {
	h := tar.Header{Name: "./", Typeflag: tar.TypeDir, Mode: 0o700, Uid: c.uid, Gid: c.gid, ModTime: time.Unix(f.Modified, 0)}
	if c.needsTop {
		c.needsTop = false
		if err := c.tar.WriteHeader(&h); err != nil {
			return err
		}
	}
	h.Name, h.Mode = f.Name+"/", int64(f.Mode)
	if !f.Dir {
		h.Name, h.Typeflag, h.Size = f.Name, tar.TypeReg, f.Size
	}
	return c.tar.WriteHeader(&h)
}

func (c *tarContainer) page(_ int64, data []byte) error {
	_, err := c.tar.Write(data)
	return err
}

func (c *tarContainer) end() error { return c.tar.Close() }
