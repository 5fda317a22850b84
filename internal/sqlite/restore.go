package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// snapshotWait is how long a restore waits for the first snapshot of a running primary.
const snapshotWait = 2 * time.Minute

// Restored describes a restored file.
type Restored struct {
	Path string `json:"path"`
	replica.Position
	Time    time.Time `json:"time"`
	Bytes   int64     `json:"bytes"`
	Seconds float64   `json:"seconds"`

	Files []RestoredFile `json:"files,omitempty"` // of a directory
}

// RestoredFile is one database of a directory.
type RestoredFile struct {
	Name  string    `json:"name"`
	Time  time.Time `json:"time"` // of its last upload
	Bytes int64     `json:"bytes"`
}

// Restore writes the database as of a time, or its latest state for the zero
// time, to a new file. It only reads the bucket.
func Restore(ctx context.Context, o Options, at time.Time) (r Restored, err error) {
	err = eitherLayout(o, func(o Options) error {
		r, err = restore(ctx, o, at)
		return err
	})
	return r, err
}

func restore(ctx context.Context, o Options, at time.Time) (Restored, error) {
	began := time.Now()
	n, err := newNode(ctx, o)
	if err != nil {
		return Restored{}, err
	}
	taken := n.Path
	if n.root != "" {
		if taken = ""; len(n.databases()) > 0 {
			taken = filepath.Join(n.root, n.databases()[0])
		}
	}
	if exists(taken) {
		return Restored{}, neverOverwrites(taken)
	}
	defer n.createRoot()()
	if n.dir, err = lockStateDir(n.Path); err != nil {
		return Restored{}, err
	}
	defer n.dir.close()
	p, err := n.restorePoint(ctx, at)
	if err != nil {
		return Restored{}, err
	}
	r := Restored{Path: n.shown(), Position: p.Position, Time: p.Time(), Bytes: databaseSize(p)}
	err = n.withRestored(ctx, p, func(file string) error {
		if n.root != "" {
			if err := n.restoreMembers(ctx, file, at, &r); err != nil {
				return err
			}
		}
		// The state described an earlier file at this path.
		if err := os.RemoveAll(n.dir.path(stateFile)); err != nil {
			return err
		}
		return n.install(file)
	})
	r.Seconds = time.Since(began).Seconds()
	return r, err
}

func neverOverwrites(path string) error {
	return refuse("%s exists, and a restore never overwrites: move it away, or choose another path", path)
}

// restoreMembers restores every database that a catalog names, and only then moves them into place.
func (n *node) restoreMembers(ctx context.Context, catalog string, at time.Time, r *Restored) error {
	entries, err := dbfile.ReadCatalog(ctx, catalog)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if path := n.memberFile(e.Name).Path; exists(path) {
			return neverOverwrites(path)
		}
	}
	states := filepath.Join(n.root, hiddenDir, membersDir)
	defer func() { _ = os.RemoveAll(states) }()
	r.Bytes = 0
	for i, e := range entries {
		err := n.withMember(e, func(m *node) error {
			p, err := m.restoreEntry(ctx, e, at, func(file string) error { return os.Rename(file, fmt.Sprint(catalog, i)) })
			r.Files, r.Bytes = append(r.Files, RestoredFile{e.Name, p.Time(), databaseSize(p)}), r.Bytes+databaseSize(p)
			return err
		})
		if err != nil {
			return err
		}
	}
	for i, e := range entries {
		if err := n.memberFile(e.Name).installMember(fmt.Sprint(catalog, i)); err != nil {
			return err
		}
	}
	return removeDatabase(n.Path) // an earlier catalog
}

func databaseSize(p replica.Point) int64 { return int64(p.Header.Commit) * int64(p.Header.PageSize) }

func (n *node) restorePoint(ctx context.Context, at time.Time) (replica.Point, error) {
	for deadline, first := time.Now().Add(snapshotWait), true; ; first = false {
		h, err := n.replica.History(ctx)
		if err != nil {
			return replica.Point{}, err
		}
		p, err := n.replica.Resolve(ctx, h.Current, at)
		if h.Current == nil || !at.IsZero() || p.Epoch == h.Current.Number || err != nil && !errors.Is(err, replica.ErrEmpty) {
			return p, err
		}
		if beat, _ := n.replica.Heartbeat(ctx, h.Current); !beat.Alive() || time.Now().After(deadline) {
			n.Log.Warn("current epoch has no snapshot, so its commits cannot be restored", "epoch", h.Current.Number, "host", h.Current.Host)
			return p, err
		}
		if first {
			n.Log.Info("waiting for the first snapshot", "epoch", h.Current.Number)
		}
		if !wait.Sleep(ctx, 250*time.Millisecond) {
			return p, ctx.Err()
		}
	}
}

// withRestored restores p to a temporary file, checks it and passes it to use.
func (n *node) withRestored(ctx context.Context, p replica.Point, use func(file string) error) error {
	dir := n.dir.path("restore")
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := n.makeRoom(ctx, databaseSize(p), "the restore"); err != nil {
		return err
	}
	n.Log.Info("restoring", "epoch", p.Epoch, "txid", p.TXID, "bytes", databaseSize(p))
	file, err := os.Create(filepath.Join(dir, "db"))
	if err != nil {
		return err
	}
	defer file.Close()
	err = n.replica.Restore(ctx, p.Position, dbfile.NewImage(file), func(err error) {
		n.Log.Warn("restoring from other files", "error", err)
	})
	if err != nil {
		return err
	}
	flushed := make(chan error, 1)
	go func() { flushed <- file.Sync() }()
	warnings, err := dbfile.Check(ctx, file.Name())
	if err != nil {
		err = fmt.Errorf("check epoch %d, transaction %d: %w; try an earlier --to-time, or `litestream restore` to salvage it", p.Epoch, p.TXID, err)
	}
	if err := errors.Join(err, <-flushed); err != nil {
		return err
	}
	for _, w := range warnings {
		n.Log.Warn("an index differs from what holdfast's SQLite computes, as it can between versions; rebuild it if the application's own integrity_check fails", "detail", w)
	}
	return use(file.Name())
}

// requireSpace fails unless the database's disk has size bytes free.
func (n *node) requireSpace(size int64, purpose string) error {
	if free := n.dir.free(); free < size {
		return fmt.Errorf("%w: %s needs %d kB in %s, and %d kB are free", unix.ENOSPC, purpose, size>>10, cmp.Or(n.root, filepath.Dir(n.Path)), free>>10)
	}
	return nil
}

// install moves a restored file to the database's path, which must be free.
func (n *node) install(file string) error {
	if !exists(n.Path) {
		if err := n.setAside(datedLabel()); err != nil {
			return err
		}
	}
	return renameNew(file, n.Path)
}
