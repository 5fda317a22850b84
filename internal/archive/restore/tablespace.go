package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

func tablespaceLink(oid uint32) string { return fmt.Sprint("pg_tblspc/", oid) }

// claimTablespaces prepares a directory for each tablespace of the backup.
func (j *job) claimTablespaces(ctx context.Context) error {
	unused := maps.Clone(j.Tablespaces)
	for _, t := range j.backup.Tablespaces {
		oid := fmt.Sprint(t.OID)
		dir, err := filepath.Abs(cmp.Or(j.Tablespaces[t.Name], j.Tablespaces[oid], j.TablespacePrefix+oid))
		if err == nil {
			err = j.claimDir(ctx, t.OID, dir)
		}
		if err != nil {
			return fmt.Errorf("tablespace %s: %w", t.Name, err)
		}
		delete(unused, t.Name)
		delete(unused, oid)
		t.Location = dir
		j.result.Tablespaces = append(j.result.Tablespaces, t)
	}
	if len(unused) > 0 && !j.staysInRecovery {
		return fmt.Errorf("%w: backup %s has no tablespace %q", ErrInvalid, j.backup.ID, slices.Sorted(maps.Keys(unused))[0])
	}
	return nil
}

func (j *job) linkTablespace(t archiveapi.Tablespace) error {
	link := tablespaceLink(t.OID)
	_ = j.data.Remove(link) // the empty directory of an in-place tablespace
	if err := j.data.Symlink(t.Location, link); err != nil {
		return err
	}
	return j.install.Chown(j.data, link)
}

// moveOut gives a directory of its own to a tablespace that replay created
// inside pg_tblspc.
func (j *job) moveOut(ctx context.Context, oid uint32) error {
	link := tablespaceLink(oid)
	if info, err := j.data.Lstat(link); errors.Is(err, fs.ErrNotExist) || err == nil && !info.IsDir() {
		return nil // dropped again, or already in the backup
	}
	t := archiveapi.Tablespace{Name: fmt.Sprint(oid), OID: oid, Location: cmp.Or(j.Tablespaces[fmt.Sprint(oid)], fmt.Sprint(j.TablespacePrefix, oid))}
	if err := j.claimDir(ctx, oid, t.Location); err != nil {
		return fmt.Errorf("tablespace %d: %w", oid, err)
	}
	left, _ := fs.Glob(j.dirs[oid].FS(), "PG_*") // by an interrupted delta restore
	for _, name := range left {
		if err := j.dirs[oid].RemoveAll(name); err != nil {
			return err
		}
	}
	// mv also works across file systems.
	if _, err := localpg.Output(j.install.Command(ctx, j.Dir, "/bin/sh", "-c", `mv -- "$0"/* "$1"`, link, t.Location)); err != nil {
		return fmt.Errorf("move tablespace %d: %w", oid, err)
	}
	j.result.Tablespaces = append(j.result.Tablespaces, t)
	return j.linkTablespace(t)
}

// forgetDroppedTablespaces removes the directories of tablespaces that replay has dropped.
func (j *job) forgetDroppedTablespaces() (err error) {
	j.result.Tablespaces = slices.DeleteFunc(j.result.Tablespaces, func(t archiveapi.Tablespace) bool {
		if _, statErr := j.data.Lstat(tablespaceLink(t.OID)); !errors.Is(statErr, fs.ErrNotExist) {
			return false
		}
		d := j.dirs[t.OID]
		delete(j.dirs, t.OID)
		err = errors.Join(err, d.RemoveAll(workDir), d.Close())
		d.removeCreated()
		return true
	})
	return err
}
