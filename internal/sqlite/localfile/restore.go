package localfile

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// RestoredFile is one database of a directory.
type RestoredFile struct {
	Name  string    `json:"name"`
	Time  time.Time `json:"time"` // of its last upload
	Bytes int64     `json:"bytes"`

	offset int // the sign says whether it is before or after its entry in the catalog
}

// RequireVacant refuses a path that has a database.
func (o *Owner) RequireVacant() error {
	if o.Directory == nil && fileops.MayExist(o.Path) {
		return neverOverwrites(o.Path)
	}
	if o.Directory == nil {
		return nil
	}
	if names := o.Directory.databases(); len(names) > 0 {
		return neverOverwrites(filepath.Join(o.Home, names[0]))
	}
	return nil
}

// RestoreNew writes p to the vacant path, as writable files without a role. at is the time that p stands for, or zero.
func (o *Owner) RestoreNew(ctx context.Context, p replica.Point, at time.Time) (files []RestoredFile, others RestoredOthers, err error) {
	err = o.withRestored(ctx, p, func(file string) (err error) {
		if o.Directory != nil {
			files, others, err = o.Directory.restoreMembers(ctx, file, at)
		} else {
			err = dbfile.MarkCopied(file)
		}
		if err != nil {
			return err
		}
		if err := o.Dir.Forget(); err != nil { // the state described an earlier file at this path
			return err
		}
		return o.install(file)
	})
	return files, others, err
}

func neverOverwrites(path string) error {
	return errkind.Refuse("%s exists, and a restore never overwrites: move it away, or choose another path", path)
}

// restoreMembers restores every database that a catalog names and the other files, and only then moves the databases into place.
func (d *Directory) restoreMembers(ctx context.Context, catalog string, at time.Time) (files []RestoredFile, others RestoredOthers, err error) {
	entries, err := dbfile.ReadCatalog(ctx, catalog)
	if err != nil {
		return nil, others, err
	}
	for _, e := range entries {
		if path := d.MemberFile(e.Name).Path; fileops.MayExist(path) {
			return nil, others, neverOverwrites(path)
		}
	}
	states := filepath.Join(d.root, layout.HiddenDir, layout.MembersDir)
	defer func() { _ = os.RemoveAll(states) }()
	for i, e := range entries {
		err := d.withMember(e, func(m *File) error {
			p, err := m.restoreEntry(ctx, e, at, func(file string) error {
				if err := dbfile.MarkCopied(file); err != nil {
					return err
				}
				return os.Rename(file, fmt.Sprint(catalog, i))
			})
			files = append(files, RestoredFile{e.Name, p.Time(), p.Size(), cmp.Compare(p.TXID, e.TXID)})
			return err
		})
		if err != nil {
			return nil, others, err
		}
	}
	if others, err = d.catalog.owner.restoreOthers(ctx, catalog, files); err != nil {
		return nil, others, err
	}
	for i, e := range entries {
		if err := d.MemberFile(e.Name).install(fmt.Sprint(catalog, i)); err != nil {
			return nil, others, err
		}
	}
	return files, others, RemoveDatabase(d.catalog.Path) // an earlier catalog
}
