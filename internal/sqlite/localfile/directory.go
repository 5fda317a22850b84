package localfile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Directory is the databases under root, and their catalog.
type Directory struct {
	root    string
	catalog *File
	search  search
}

// Create creates the directory and its hidden part. undo removes what it has created, if that stays empty. d may be nil.
func (d *Directory) Create() (undo func()) {
	if d == nil {
		return func() {}
	}
	hidden := filepath.Join(d.root, layout.HiddenDir)
	created := os.Mkdir(d.root, 0o777) == nil // the lock reports a failure
	_ = os.Mkdir(hidden, 0o700)
	return func() {
		_ = os.Remove(filepath.Join(hidden, layout.MembersDir))
		_ = os.Remove(hidden)
		if created {
			_ = os.Remove(d.root)
		}
	}
}

// IsManaged reports whether a database has been a member here, in either role.
func (d *Directory) IsManaged(name string) bool {
	return fileops.MayExist(layout.MemberState(d.root, name) + layout.StateSuffix)
}

// managed returns the databases that have been members here. d may be nil.
func (d *Directory) managed() []string {
	if d == nil {
		return nil
	}
	return slices.DeleteFunc(d.databases(), func(name string) bool { return !d.IsManaged(name) })
}

// sealable adds the new databases that a primary would replicate, and so unseal. d may be nil.
func (d *Directory) sealable() []string {
	if d == nil {
		return nil
	}
	names := d.databases()
	if len(names) > layout.MaxMembers {
		return d.managed()
	}
	return names
}

// MemberFile returns a database of the directory, without its state directory and its replica.
func (d *Directory) MemberFile(name string) *File {
	path := filepath.Join(d.root, name)
	return &File{Path: path, Log: d.catalog.Log.With("file", name), Bucket: d.catalog.Bucket, Shown: path, Home: d.root, owner: d.catalog.owner}
}

// OpenMember also locks the file's state directory, and points it at the streams of an epoch.
func (d *Directory) OpenMember(name string, epoch uint64) (m *File, err error) {
	m = d.MemberFile(name)
	d.search.note(name)
	d.UseEpoch(m, epoch)
	if err := os.MkdirAll(filepath.Dir(layout.MemberState(d.root, name)), 0o700); err != nil {
		return nil, err
	}
	if err := d.recordName(name); err != nil {
		return nil, fmt.Errorf("record the name of %s: %w", m.Path, err)
	}
	if m.Dir, err = statedir.Lock(layout.MemberState(d.root, name)); errors.Is(err, statedir.ErrDamaged) { // it describes only a copy
		_ = statedir.RemoveDir(layout.MemberState(d.root, name))
		m.Dir, err = statedir.Lock(layout.MemberState(d.root, name))
	}
	return m, err
}

// recordName lets later runs find a database that is not named like one.
func (d *Directory) recordName(name string) error {
	record := layout.NameRecord(d.root, name)
	if layout.NamesDatabase(name) || fileops.MayExist(record) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(record), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(record, []byte(name), 0o600)
}

// Forget deletes the state of a member that no longer exists, and releases its lock.
func (d *Directory) Forget(name string, m *File) error {
	if err := m.Dir.Destroy(); err != nil {
		return err
	}
	return removeIfPresent(layout.NameRecord(d.root, name))
}

// UseEpoch points a database at the streams of an epoch.
func (d *Directory) UseEpoch(m *File, epoch uint64) {
	m.Replica, m.Bucket.URL = d.catalog.Replica.Streams(epoch), strings.TrimSuffix(d.catalog.Bucket.URL, "/")+"/"+replica.StreamsDir(epoch)
}

// StreamOf returns what stands for an epoch in the marker and the replica of one file.
func StreamOf(database, name string, stream uint64) *replica.Epoch {
	return &replica.Epoch{Database: database + "/" + name, Number: stream}
}

// positionOf returns an entry's place in its database's stream.
func positionOf(e dbfile.Entry) replica.Position {
	return replica.Position{Epoch: e.Stream, TXID: e.TXID}
}

// entryNamed returns an entry with only the name if there is none.
func entryNamed(entries []dbfile.Entry, name string) dbfile.Entry {
	e := dbfile.FindEntry(entries, name)
	e.Name = name
	return e
}

func entriesNamed(entries []dbfile.Entry, names []string) (named []dbfile.Entry) {
	for _, name := range names {
		named = append(named, entryNamed(entries, name))
	}
	return named
}

func (d *Directory) entries(ctx context.Context) ([]dbfile.Entry, error) {
	if !fileops.MayExist(d.catalog.Path) {
		return nil, nil
	}
	db, err := dbfile.Open(ctx, d.catalog.Path)
	if err != nil {
		return nil, err
	}
	defer db.Close()
	return db.Catalog()
}

// withMember runs f on the file of an entry.
func (d *Directory) withMember(e dbfile.Entry, f func(m *File) error) error {
	m, err := d.OpenMember(e.Name, e.Epoch)
	if err != nil {
		return err
	}
	defer m.Dir.Close()
	return f(m)
}

// withMembers runs f on the files of all entries, several at once, and returns the first failure in their order.
func (d *Directory) withMembers(entries []dbfile.Entry, f func(e dbfile.Entry, m *File) error) error {
	failures := make([]error, len(entries))
	var all errgroup.Group
	all.SetLimit(parallelFiles)
	for i, e := range entries {
		all.Go(func() error {
			failures[i] = d.withMember(e, func(m *File) error { return f(e, m) })
			return nil
		})
	}
	_ = all.Wait()
	return cmp.Or(failures...)
}
