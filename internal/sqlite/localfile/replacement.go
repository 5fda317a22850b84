package localfile

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

// RemoveRestoredState deletes the copy of holdfast's state that the application has restored along with its databases.
// It leaves the state that this process has locked.
func (o *Owner) RemoveRestoredState() error {
	switch {
	case o.Dir.InPlace():
		return nil
	case o.Directory == nil:
		return statedir.RemoveDir(o.Path)
	}
	return os.RemoveAll(filepath.Join(o.Home, layout.HiddenDir))
}

// AdoptFiles joins the files that the application has put in place to the history, whatever they were copied from.
// A directory gets its catalog back, whose journal spares the upload of every file that the bucket has.
func (o *Owner) AdoptFiles(ctx context.Context, h replica.History) error {
	if o.Directory != nil {
		return o.RecoverCatalog(ctx, h)
	}
	db, err := dbfile.Open(ctx, o.Path)
	if err != nil {
		return err
	}
	defer db.Close()
	marker, err := db.Marker()
	if err != nil || marker.Database == h.Current.Database {
		return err
	}
	if err := db.PrepareWrites(); err != nil {
		return err
	}
	return db.Mark(h.Current.Database, h.Current.Number)
}

// Replacement is the databases that have taken the places of replicated ones.
type Replacement struct {
	At    time.Time
	Paths []string
	Kept  []string // the old databases that have commits which the bucket lacks
}

// WayBack says how to get the old state back.
func (r *Replacement) WayBack() string {
	way := fmt.Sprintf("`holdfast sqlite restore --to-time %s` brings the old state back.", r.At.UTC().Format("2006-01-02T15:04:05.000Z"))
	if len(r.Kept) > 0 {
		way += fmt.Sprintf(" Its last commits are only in %s.", strings.Join(r.Kept, " and "))
	}
	return way
}

// CheckReplacement fails unless a sound database is at path. It moves any WAL's commits into that.
// With mayBeRecreated, it must also be one that holdfast has replicated.
func CheckReplacement(path string, mayBeRecreated bool) error {
	if layout.FileSize(path+"-wal")+layout.FileSize(path+"-journal") > 0 {
		if err := dbfile.MergeWAL(context.Background(), path); err != nil {
			return fmt.Errorf("apply its journal: %w", err)
		}
	}
	if _, err := dbfile.Check(context.Background(), path); err != nil {
		return err
	}
	marker, err := dbfile.CheckpointedMarker(path)
	switch {
	case err != nil:
		return err
	case marker.Database == "" && dbfile.IsBlank(path):
		return errors.New("it is empty")
	case marker.Database == "" && mayBeRecreated:
		return errors.New("it may be what a program has made of the deleted database; to use it, rename it into place")
	}
	return nil
}

// KeepReplaced saves a database that has left its path, up to a commit, and returns the new path. If its file was overwritten,
// the bucket's upload at base stands in for that. Without one, only its WAL is kept.
func (d *File) KeepReplaced(ctx context.Context, db *dbfile.DB, end dbfile.WALPosition, base replica.Position) (kept string, err error) {
	kept = freeDatedName(d.Path)
	wal, err := db.OldWAL(end)
	if err != nil {
		return "", err
	}
	if err := writeNew(kept+"-wal", wal, db.Mode()); err != nil {
		return "", err
	}
	if old := db.OldFile(); old != nil {
		err = writeNew(kept, old, db.Mode())
	} else if base.TXID == 0 {
		err = errors.New("no upload fits its WAL")
	} else {
		err = d.withRestored(ctx, replica.Point{Position: base}, func(file string) error { return copyFile(file, kept) })
	}
	if err != nil {
		return kept + "-wal", err
	}
	d.Log.Warn("kept old file", "path", kept)
	return kept, nil
}
