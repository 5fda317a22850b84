package sqlite

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// directory is the databases under root, and their catalog.
type directory struct {
	root    string
	catalog *database
}

// create creates the directory and its hidden part. undo removes what it has created, if that stays empty. d may be nil.
func (d *directory) create() (undo func()) {
	if d == nil {
		return func() {}
	}
	hidden := filepath.Join(d.root, hiddenDir)
	created := os.Mkdir(d.root, 0o777) == nil // the lock reports a failure
	_ = os.Mkdir(hidden, 0o700)
	return func() {
		_ = os.Remove(filepath.Join(hidden, membersDir))
		if _ = os.Remove(hidden); created {
			_ = os.Remove(d.root)
		}
	}
}

func (d *directory) databases() []string { return databasesIn(d.root) }

// isManaged reports whether a database has been a member here, in either role.
func (d *directory) isManaged(name string) bool {
	return exists(memberState(d.root, name) + stateSuffix)
}

// managed returns the databases that have been members here. d may be nil.
func (d *directory) managed() []string {
	if d == nil {
		return nil
	}
	return slices.DeleteFunc(d.databases(), func(name string) bool { return !d.isManaged(name) })
}

// memberFile returns a database of the directory, without its state directory and its replica.
func (d *directory) memberFile(name string) *database {
	path := filepath.Join(d.root, name)
	return &database{Path: path, Log: d.catalog.Log.With("file", name), Bucket: d.catalog.Bucket, shown: path, home: d.root, owner: d.catalog.owner}
}

// openMember also locks the file's state directory, and points it at the streams of an epoch.
func (d *directory) openMember(name string, epoch uint64) (m *database, err error) {
	m = d.memberFile(name)
	d.useEpoch(m, epoch)
	if err := os.MkdirAll(filepath.Dir(memberState(d.root, name)), 0o700); err != nil {
		return nil, err
	}
	if m.dir, err = lockStateDir(memberState(d.root, name)); errors.Is(err, errStateDamaged) { // it describes only a copy
		_ = removeStateDir(memberState(d.root, name))
		m.dir, err = lockStateDir(memberState(d.root, name))
	}
	return m, err
}

func (d *directory) useEpoch(m *database, epoch uint64) {
	m.replica, m.Bucket.URL = d.catalog.replica.Streams(epoch), strings.TrimSuffix(d.catalog.Bucket.URL, "/")+"/"+replica.StreamsDir(epoch)
}

// streamOf returns what stands for an epoch in the marker and the replica of one file.
func streamOf(database, name string, stream uint64) *replica.Epoch {
	return &replica.Epoch{Database: database + "/" + name, Number: stream}
}

// positionOf returns an entry's place in its database's stream.
func positionOf(e dbfile.Entry) replica.Position {
	return replica.Position{Epoch: e.Stream, TXID: e.TXID}
}

// entryNamed returns an entry with only the name if there is none.
func entryNamed(entries []dbfile.Entry, name string) dbfile.Entry {
	if i := slices.IndexFunc(entries, func(e dbfile.Entry) bool { return e.Name == name }); i >= 0 {
		return entries[i]
	}
	return dbfile.Entry{Name: name}
}

func (d *directory) entries(ctx context.Context) ([]dbfile.Entry, error) {
	if !exists(d.catalog.Path) {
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
func (d *directory) withMember(e dbfile.Entry, f func(m *database) error) error {
	m, err := d.openMember(e.Name, e.Epoch)
	if err != nil {
		return err
	}
	defer m.dir.close()
	return f(m)
}
