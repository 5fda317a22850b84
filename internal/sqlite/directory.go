package sqlite

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// A directory is replicated through its catalog, a small database that says how far each of the
// others is in the bucket. The role loop knows only the catalog. See DESIGN.md.
const (
	hiddenDir   = ".holdfast"
	catalogName = "catalog.db"
	membersDir  = "files"
)

var (
	databaseName = regexp.MustCompile(`(?i)\.(db|db3|sqlite|sqlite3)$`)
	ignoredName  = regexp.MustCompile(`(?i)(~|\.(bak|backup|old|orig|tmp|` + replicatedLabel + `|` + modifiedLabel + `|old-\d{8}T[\d.]+)|-wal|-shm|-journal)$`)
)

// rootOf returns the directory whose catalog is at path, or "" for any other file.
func rootOf(path string) string {
	root, ok := strings.CutSuffix(path, "/"+hiddenDir+"/"+catalogName)
	if !ok {
		return ""
	}
	return cmp.Or(root, "/")
}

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

// walk visits the files under root by their relative names. It skips what is hidden, and our own state.
func walk(root string, deep bool, visit func(name string, e fs.DirEntry)) {
	_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		name, _ := filepath.Rel(root, path)
		switch {
		case err != nil || name == ".":
		case e.IsDir() && (!deep || strings.HasPrefix(e.Name(), ".") || strings.HasSuffix(name, stateSuffix)):
			return fs.SkipDir
		case !e.IsDir() && !strings.HasPrefix(e.Name(), "."):
			visit(name, e)
		}
		return nil //nolint:nilerr // an unreadable subdirectory must not hide the other files
	})
}

// candidates returns the files that may be databases. Subdirectories often hold
// uploads, which holdfast must not change, so there the name must say so.
func candidates(root string, deep bool) (names []string) {
	walk(root, deep, func(name string, e fs.DirEntry) {
		if databaseName.MatchString(name) || e.Type().IsRegular() && !strings.Contains(name, "/") && !ignoredName.MatchString(name) {
			names = append(names, name)
		}
	})
	return names
}

// databases returns the names of the databases in the directory. None of them may be open in this process.
func (d *directory) databases() []string {
	return slices.DeleteFunc(candidates(d.root, true), func(name string) bool {
		if info, err := os.Lstat(filepath.Join(d.root, name)); err != nil || !info.Mode().IsRegular() {
			return true
		}
		return !isDatabase(filepath.Join(d.root, name))
	})
}

// memberState is the path from which a member's state directory takes its name.
func (d *directory) memberState(name string) string {
	return filepath.Join(d.root, hiddenDir, membersDir, fmt.Sprintf("%.12x", sha256.Sum256([]byte(name))))
}

// memberFile returns a database of the directory, without its state directory and its replica.
func (d *directory) memberFile(name string) *database {
	m := &database{Options: d.catalog.Options, shown: filepath.Join(d.root, name), home: d.root, room: d.catalog.room, strayWrite: d.catalog.strayWrite, orphans: d.catalog.orphans}
	m.Path, m.Exec, m.Log = m.shown, "", m.Log.With("file", name)
	return m
}

// openMember also locks the file's state directory, and points it at the streams of an epoch.
func (d *directory) openMember(name string, epoch uint64) (m *database, err error) {
	m = d.memberFile(name)
	d.useEpoch(m, epoch)
	if err := os.MkdirAll(filepath.Dir(d.memberState(name)), 0o700); err != nil {
		return nil, err
	}
	if m.dir, err = lockStateDir(d.memberState(name)); errors.Is(err, errStateDamaged) { // it describes only a copy
		_ = os.RemoveAll(d.memberState(name) + stateSuffix)
		m.dir, err = lockStateDir(d.memberState(name))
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

// directoryDisk is a directory while it has no role.
type directoryDisk struct {
	localDisk
	*directory
}

// present counts databases that holdfast has never seen, so that they are not replaced unasked.
func (d directoryDisk) present() bool {
	return exists(d.Path) || (d.dir.Role == "" || d.Force) && len(d.databases()) > 0
}

func (d directoryDisk) inUse() bool {
	return slices.ContainsFunc(d.databases(), func(name string) bool { return dbfile.InUse(filepath.Join(d.root, name)) })
}

func (d directoryDisk) fence() error {
	var failures []error
	for _, name := range d.databases() {
		_, err := dbfile.Fence(filepath.Join(d.root, name))
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

func (d directoryDisk) inspect(ctx context.Context, e *evidence) (err error) {
	if e.empty = true; exists(d.Path) {
		err = d.localDisk.inspect(ctx, e)
	}
	e.empty = e.empty && len(d.databases()) == 0
	return err
}

func (d directoryDisk) entries(ctx context.Context) ([]dbfile.Entry, error) {
	if !exists(d.Path) {
		return nil, nil
	}
	db, err := dbfile.Open(ctx, d.Path)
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

// admitMembers compares each file with the catalog, which has been admitted. It restores those that are missing or stale.
func (d directoryDisk) admitMembers(ctx context.Context, catalog evidence) error {
	entries, err := d.entries(ctx)
	for _, entry := range entries {
		if err != nil {
			break
		}
		err = d.withMember(entry, func(m *database) error {
			label := datedLabel()
			switch {
			case d.Force && d.dir.Role == roleStandby && m.dir.Updating:
				return refuse("%s is a torn standby: run without --force to restore it again", m.Path)
			case d.Force:
				return m.checkWAL(m.memberEvidence(entry, catalog))
			case exists(m.Path):
				err := m.admitMember(ctx, entry, catalog)
				if errors.Is(err, errUndated) {
					return err
				}
				stale := errors.Is(err, ErrRefused) || errors.Is(err, dbfile.ErrNotDatabase) || errors.Is(err, dbfile.ErrCorrupt)
				if !stale || !d.automatic && (!errors.Is(err, errStale) || d.Exec == "") {
					return err
				}
				m.Log.Warn("local file is not the newest state", "error", err, "hint", rollbackHint)
				if catalog.beat.Complete {
					m.strayWrite(m.Path + "." + label)
				}
			}
			if err := m.setAside(label); err != nil {
				return err
			}
			_, err := m.restoreEntry(ctx, entry, time.Time{}, m.installMember)
			return err
		})
	}
	return err
}

// recoverCatalog restores the catalog of a directory that has lost it, so that admit can judge
// its databases. They may have commits that the bucket lacks.
func (n *node) recoverCatalog(ctx context.Context, h replica.History) error {
	lacksCatalog := n.directory != nil && !exists(n.Path) && n.dir.Role != roleStandby
	if !lacksCatalog || n.Force || h.Current == nil {
		return nil
	}
	names := n.directory.databases()
	isReplicated := func(name string) bool { return n.directory.belongsTo(ctx, name, h.Current.Database) }
	wasPrimary := len(names) > 0 && h.Current.Node == n.dir.Node
	if !wasPrimary && !slices.ContainsFunc(names, isReplicated) {
		return nil
	}
	p, err := n.replica.Resolve(ctx, h.Current, time.Time{})
	if errors.Is(err, replica.ErrEmpty) || errors.Is(err, replica.ErrDamaged) {
		return nil
	}
	if err != nil {
		return err
	}
	return n.withRestored(ctx, p, func(file string) error {
		if err := removeJournals(n.Path); err != nil {
			return err
		}
		return n.install(file)
	})
}

// belongsTo reports whether a file's marker names it as a part of the given database.
func (d *directory) belongsTo(ctx context.Context, name, database string) bool {
	var e evidence
	return d.memberFile(name).inspect(ctx, &e) == nil && e.marker.Database == streamOf(database, name, 0).Database
}

// memberEvidence returns what the catalog knows about one file.
func (d *database) memberEvidence(entry dbfile.Entry, catalog evidence) evidence {
	e := evidence{current: streamOf(catalog.marker.Database, entry.Name, entry.Stream), uploaded: entry.WAL, node: d.dir.Node}
	e.beat = replica.Heartbeat{State: replica.Running, Revision: entry.Revision, Checkpoint: entry.Checkpoint, Complete: catalog.beat.Complete}
	if catalog.ownEpoch() {
		e.current.Node = e.node
	}
	return e
}

// admitMember applies admit to one file. It returns errStale for one that only lost the end of its WAL.
func (d *database) admitMember(ctx context.Context, entry dbfile.Entry, catalog evidence) error {
	e := d.memberEvidence(entry, catalog)
	if err := d.inspect(ctx, &e); err != nil {
		return err
	}
	v := admit(e)
	if v == admitted || e.marker.Database == e.current.Database && e.marker.Epoch > entry.Stream { // its next stream had begun
		if e.locked {
			return d.awaitWriter(ctx, entry.Stream)
		}
		return nil
	}
	err := d.adviseOn(v, d.requireEqualAt(ctx, replica.Position{Epoch: entry.Stream, TXID: entry.TXID}))
	if errors.Is(err, ErrRefused) && v == truncated {
		return classified{err, errStale}
	}
	return err
}

// awaitWriter fails if a lasting transaction would keep a stream from resuming. That must show before
// the primary announces itself, or each failed start would look like a sign of life.
func (d *database) awaitWriter(ctx context.Context, stream uint64) error {
	db, err := dbfile.Open(ctx, d.Path)
	if err != nil {
		return err
	}
	defer db.Close()
	if wal, err := db.WAL(); err == nil && wal.Includes(dbfile.PositionOf(d.lastStaged(stream))) && db.AwaitsCheckpoint() {
		return nil
	}
	return db.PrepareWrites()
}

// restoreEntry restores one database of a directory to a temporary file, and passes that to use.
func (d *database) restoreEntry(ctx context.Context, e dbfile.Entry, at time.Time, use func(file string) error) (replica.Point, error) {
	p, err := d.replica.Near(ctx, replica.Position{Epoch: e.Stream, TXID: e.TXID}, at)
	if err == nil {
		err = d.withRestored(ctx, p, use)
	}
	if err != nil {
		return p, fmt.Errorf("%s: %w", e.Name, err)
	}
	return p, nil
}

func (d *database) installMember(file string) error {
	if err := os.MkdirAll(filepath.Dir(d.Path), 0o777); err != nil {
		return err
	}
	return d.install(file)
}

// stagedEnd also requires that the catalog names every database with its last commit.
func (d directoryDisk) stagedEnd(ctx context.Context, by proof) (replica.Position, bool) {
	end, ok := d.localDisk.stagedEnd(ctx, by)
	entries, err := d.entries(ctx)
	for _, name := range d.databases() {
		i := slices.IndexFunc(entries, func(e dbfile.Entry) bool { return e.Name == name })
		ok = ok && err == nil && i >= 0 && d.withMember(entries[i], func(m *database) error {
			if at, whole := m.stagedEnd(ctx, by); !whole || at != (replica.Position{Epoch: entries[i].Stream, TXID: entries[i].TXID}) {
				return errStale
			}
			return nil
		}) == nil
	}
	return end, ok
}

// setAside renames every database. The catalog goes last, and holds nothing worth keeping.
func (d directoryDisk) setAside(label string) error {
	entries, _ := d.entries(context.Background())
	names := d.databases()
	for _, e := range entries { // what is at their paths may no longer be a database
		names = append(names, e.Name)
	}
	for _, name := range names {
		if err := d.memberFile(name).setAside(label); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(filepath.Join(d.root, hiddenDir, membersDir)); err != nil {
		return err
	}
	return removeDatabase(d.Path)
}

func (d directoryDisk) remove(label string) (err error) {
	if label == "" {
		return removeDatabase(d.Path)
	}
	for _, path := range d.keptFiles()[label] {
		err = errors.Join(err, removeDatabase(path))
	}
	return err
}

func (d directoryDisk) openCopy(s *standby) standbyCopy {
	return &directoryCopy{fileCopy: newFileCopy(d.database, s.markUnready), directory: d.directory, standby: s, members: map[string]*fileCopy{}}
}
