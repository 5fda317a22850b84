package replicator

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// checkMembers tells a database that the application has deleted from one that was lost. It reports whether all are in place.
// A sleeping one is, because the watcher would have woken it.
func (d *directory) checkMembers(kind scanKind) (isSettled bool) {
	members := d.list()
	missing, replaced := d.findMisplaced(members, kind == scanLast)
	var misplaced error
	for _, m := range replaced {
		if err := d.checkReplacement(m, members, kind == scanLast); err != nil {
			misplaced = err
			if m.suspended {
				d.fail(err)
			}
		}
	}
	for _, m := range missing {
		r := m.replicator
		_, err := r.db.WAL()
		isOverdue := kind == scanLast || time.Since(m.lost) > deleteAfter
		if len(missing) == len(members) { // no application deletes all that it has
			misplaced = err
		} else if name := d.reopenedAs(m); name != "" {
			misplaced = fmt.Errorf("%s was renamed to %s and opened without its WAL, so it counts as %w", r.file.Path, name, dbfile.ErrReplaced)
			d.fail(misplaced)
		} else if misplaced == nil && !d.hasFailed() && isOverdue {
			d.letGo(m, err)
		}
	}
	d.update(func() { d.misplaced = misplaced })
	return len(missing)+len(replaced) == 0
}

func (d *directory) findMisplaced(members []*member, all bool) (missing, replaced []*member) {
	d.set.watcher.catchUp()
	for _, m := range members {
		r := m.replicator
		if !all && r.stream.Load().isAsleep() && m.lost.IsZero() {
			continue
		}
		_, err := r.db.WAL()
		if !errors.Is(err, dbfile.ErrReplaced) && !m.suspended {
			m.lost = time.Time{}
			continue
		}
		m.lost = cmp.Or(m.lost, time.Now())
		if fileops.MayExist(r.file.Path) {
			replaced = append(replaced, m)
		} else {
			missing = append(missing, m)
		}
	}
	return missing, replaced
}

// fail records that a database was lost. From then on, no missing file counts as deleted.
func (d *directory) fail(cause error) { d.update(func() { d.fault = cmp.Or(d.fault, cause) }) }

func (d *directory) hasFailed() (failed bool) {
	d.update(func() { failed = d.fault != nil })
	return failed
}

// letGo drops a deleted database, unless a program still uses it.
func (d *directory) letGo(m *member, lost error) {
	m.suspend() // Litestream has the file open too
	if m.replicator.db.Shared() {
		d.fail(lost)
		return
	}
	if name := d.renamedTo(m); name != "" {
		d.update(func() { d.renamed[m.replicator.name] = name })
		d.classifier.suspect(name)
	}
	d.drop(m)
	m.replicator.file.Log.Warn("database was deleted, and the standbys delete it too; `holdfast sqlite restore --to-time` brings it back")
}

// checkReplacement lets a copy of another database of the directory, as VACUUM INTO makes it, replace a
// file that nothing has open. Any other file at a member's path means that the database was lost.
func (d *directory) checkReplacement(m *member, members []*member, final bool) error {
	r := m.replicator
	path := r.file.Path
	_, lost := r.db.WAL()
	lost = cmp.Or(lost, fmt.Errorf("%s was %w", path, dbfile.ErrReplaced))
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || slices.ContainsFunc(members, func(other *member) bool { return other.replicator.db.Is(info) }) {
		return lost
	}
	marker, err := dbfile.CheckpointedMarker(path)
	isUnfinished := err != nil || info.Size() == 0 || fileops.MayExist(path+"-journal")
	isCopy := slices.ContainsFunc(members, func(other *member) bool {
		if other == m || marker.Database != other.replicator.stream.Load().id.Database {
			return false
		}
		_, err := other.replicator.db.WAL()
		return err == nil
	})
	mayFinish := !final && time.Since(info.ModTime()).Abs() <= deleteAfter
	switch {
	case isUnfinished && !mayFinish, !isUnfinished && !isCopy, d.inPlace() != nil:
		return lost
	}
	m.suspend() // Litestream has the file open too
	m.suspended = true
	if r.db.Shared() {
		return lost
	}
	if !isUnfinished {
		r.file.Log.Info("database was replaced by a copy of another one, which the standbys now get")
		d.drop(m)
	}
	return nil
}

// reopenedAs returns the new name of a member's file, if a program has opened it there. That program
// misses the commits in the WAL under the old name, and its own cannot be replicated.
func (d *directory) reopenedAs(m *member) string {
	name := d.renamedTo(m)
	if name == "" || !fileops.MayExist(filepath.Join(d.set.Host.Home, name)+"-wal") {
		return ""
	}
	return name
}

// renamedTo returns the other name that a member's file has in the directory, or "".
func (d *directory) renamedTo(m *member) string {
	if !m.replicator.db.HasName() {
		return ""
	}
	root := d.set.Host.Home
	names, _ := layout.SearchTree(root)
	for _, name := range names {
		if info, err := os.Lstat(filepath.Join(root, name)); err == nil && name != m.replicator.name && m.replicator.db.Is(info) {
			return name
		}
	}
	return ""
}

// forgetRenames ends the wait for each new name that the catalog has, or that is no database after all.
func (d *directory) forgetRenames() {
	saved := d.catalog.entries()
	d.update(func() {
		maps.DeleteFunc(d.renamed, func(_, name string) bool {
			_, found := findMember(d.members, name)
			return dbfile.FindEntry(saved, name).Name != "" || !found && d.waiting[name].cause == nil
		})
	})
}

// HasIntactCatalog reports whether a start could restore the databases that were lost, and keep the others.
func (s *Set) HasIntactCatalog() bool { return s.directory != nil && s.root.inPlace() == nil }
