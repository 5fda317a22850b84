package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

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
	if d := n.directory; d != nil {
		if taken = ""; len(d.databases()) > 0 {
			taken = filepath.Join(d.root, d.databases()[0])
		}
	}
	if exists(taken) {
		return Restored{}, neverOverwrites(taken)
	}
	defer n.directory.create()()
	if n.dir, err = lockStateDir(n.Path); err != nil {
		return Restored{}, err
	}
	defer n.dir.close()
	p, err := n.restorePoint(ctx, at)
	if err != nil {
		return Restored{}, err
	}
	r := Restored{Path: n.shown, Position: p.Position, Time: p.Time(), Bytes: databaseSize(p)}
	err = n.withRestored(ctx, p, func(file string) error {
		if n.directory != nil {
			if err := n.directory.restoreMembers(ctx, file, at, &r); err != nil {
				return err
			}
		} else if err := dbfile.MarkCopied(file); err != nil {
			return err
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
func (d *directory) restoreMembers(ctx context.Context, catalog string, at time.Time, r *Restored) error {
	entries, err := dbfile.ReadCatalog(ctx, catalog)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if path := d.memberFile(e.Name).Path; exists(path) {
			return neverOverwrites(path)
		}
	}
	states := filepath.Join(d.root, hiddenDir, membersDir)
	defer func() { _ = os.RemoveAll(states) }()
	r.Bytes = 0
	for i, e := range entries {
		err := d.withMember(e, func(m *database) error {
			p, err := m.restoreEntry(ctx, e, at, func(file string) error {
				if err := dbfile.MarkCopied(file); err != nil {
					return err
				}
				return os.Rename(file, fmt.Sprint(catalog, i))
			})
			r.Files, r.Bytes = append(r.Files, RestoredFile{e.Name, p.Time(), databaseSize(p)}), r.Bytes+databaseSize(p)
			return err
		})
		if err != nil {
			return err
		}
	}
	for i, e := range entries {
		if err := d.memberFile(e.Name).installMember(fmt.Sprint(catalog, i)); err != nil {
			return err
		}
	}
	return removeDatabase(d.catalog.Path) // an earlier catalog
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
