package localfile

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Leeway says which databases a start may restore in place of refusing them.
type Leeway int

const (
	RefuseStale      Leeway = iota
	RestoreTruncated        // those that have lost the end of their WAL; such a start also goes ahead beside a write transaction
	RestoreStale
	RestoreNothing // not even a missing one, because the bucket does not answer
)

// AdmitMembers compares each file with the catalog, which has been admitted. It restores those that are missing or stale. d may be nil.
func (d *Directory) AdmitMembers(ctx context.Context, catalog plan.Evidence, may Leeway) error {
	if d == nil {
		return nil
	}
	entries, err := d.entries(ctx)
	if err != nil {
		return err
	}
	if may == RestoreNothing { // the catalog waits for the bucket before it drops a deleted database
		entries = slices.DeleteFunc(entries, func(e dbfile.Entry) bool {
			return !d.IsManaged(e.Name) && !fileops.MayExist(d.MemberFile(e.Name).Path)
		})
	}
	return d.withMembers(entries, func(e dbfile.Entry, m *File) error { return m.admitOrRestore(ctx, e, catalog, may) })
}

func (d *File) admitOrRestore(ctx context.Context, entry dbfile.Entry, catalog plan.Evidence, may Leeway) error {
	switch {
	case d.Dir.Replayed && fileops.MayExist(d.Path): // a promotion was interrupted, and only this file has the last commits
		return nil
	case catalog.Force && d.Dir.Updating && fileops.MayExist(d.Path):
		return errkind.Refuse("%s is a torn standby: run without --force to restore it again", d.Path)
	case catalog.Force:
		return d.checkWAL(d.memberEvidence(entry, catalog))
	case may == RestoreNothing && !fileops.MayExist(d.Path):
		return fmt.Errorf("%s is missing", d.Path)
	case d.Dir.Role == replica.RoleStandby: // a promotion or an earlier restore was interrupted
		return d.restoreInPlace(ctx, entry)
	case !fileops.MayExist(d.Path):
		_, err := d.restoreEntry(ctx, entry, time.Time{}, d.install)
		return err
	}
	err := d.admitMember(ctx, entry, catalog, may)
	stale := errors.Is(err, errkind.ErrRefused) || errors.Is(err, dbfile.ErrNotDatabase) || errors.Is(err, dbfile.ErrCorrupt)
	allowed := may == RestoreStale || may == RestoreTruncated && errors.Is(err, ErrStale)
	if !stale || !allowed || errors.Is(err, ErrUndated) {
		return err
	}
	d.Log.Warn("local file is not the newest state", "error", err, "hint", alarm.SQLiteRollbackHint)
	d.owner.FoundStale.Store(true)
	if err := d.CarryOut(ctx, plan.Request{Event: plan.Follow, Complete: catalog.Beat.Complete}); err != nil {
		return err
	}
	return d.restoreInPlace(ctx, entry)
}

// restoreInPlace brings a member that is a standby's file to its entry.
func (d *File) restoreInPlace(ctx context.Context, entry dbfile.Entry) error {
	c := NewFileCopy(d, func() {})
	defer c.Close()
	if err := c.CheckFile(ctx, true); err != nil || reached(entry, c) {
		return err
	}
	p, err := d.Replica.Near(ctx, positionOf(entry), time.Time{})
	if err != nil {
		return fmt.Errorf("%s: %w", entry.Name, err)
	}
	return c.Restore(ctx, fmt.Sprint(entry.Epoch), p)
}

// RecoverCatalog restores the catalog of a directory that has lost it, so that admit can judge
// its databases. They may have commits that the bucket lacks. It is not for a start with --force.
func (o *Owner) RecoverCatalog(ctx context.Context, h replica.History) error {
	lacksCatalog := o.Directory != nil && !fileops.MayExist(o.Path) && o.Dir.Role != replica.RoleStandby
	if !lacksCatalog || h.Current == nil {
		return nil
	}
	names := o.Directory.databases()
	isReplicated := func(name string) bool { return o.Directory.belongsTo(ctx, name, h.Current.Database) }
	wasPrimary := len(names) > 0 && h.Current.Node == o.Dir.Node
	if !wasPrimary && !slices.ContainsFunc(names, isReplicated) {
		return nil
	}
	p, err := o.Replica.Resolve(ctx, h.Current, time.Time{})
	if errors.Is(err, replica.ErrEmpty) || errors.Is(err, replica.ErrDamaged) {
		return nil
	}
	if err != nil {
		return err
	}
	return o.withRestored(ctx, p, func(file string) error {
		if err := RemoveDatabase(o.Path); err != nil { // its journals
			return err
		}
		return o.install(file)
	})
}

// belongsTo reports whether a file's marker names it as a part of the given database.
func (d *Directory) belongsTo(ctx context.Context, name, database string) bool {
	var e plan.Evidence
	return d.MemberFile(name).inspect(ctx, &e) == nil && e.Marker.Database == StreamOf(database, name, 0).Database
}

// memberEvidence returns what the catalog knows about one file.
func (d *File) memberEvidence(entry dbfile.Entry, catalog plan.Evidence) plan.Evidence {
	e := plan.Evidence{Current: StreamOf(catalog.Marker.Database, entry.Name, entry.Stream), Uploaded: entry.WAL, Node: d.Dir.Node}
	e.Beat = replica.Heartbeat{State: replica.Running, Revision: entry.Revision, Checkpoint: entry.Checkpoint, Complete: catalog.Beat.Complete}
	if catalog.OwnEpoch() {
		e.Current.Node = e.Node
	}
	return e
}

// admitMember applies admit to one file. It returns ErrStale for one that only lost the end of its WAL.
func (d *File) admitMember(ctx context.Context, entry dbfile.Entry, catalog plan.Evidence, may Leeway) error {
	e := d.memberEvidence(entry, catalog)
	if err := d.inspect(ctx, &e); err != nil {
		return err
	}
	v := plan.Admit(e)
	if v == plan.Admitted || e.Marker.Database == e.Current.Database && e.Marker.Epoch > entry.Stream { // its next stream had begun
		if e.Locked && may != RestoreTruncated {
			return d.awaitWriter(ctx, entry.Stream)
		}
		return nil
	}
	err := d.AdviseOn(v, d.requireEqualAt(ctx, positionOf(entry)))
	if errors.Is(err, errkind.ErrRefused) && v == plan.Truncated {
		return errkind.With(err, ErrStale)
	}
	return err
}

// awaitWriter fails if a lasting transaction would keep a stream from resuming. That must show before
// the primary announces itself, or each failed start would look like a sign of life.
func (d *File) awaitWriter(ctx context.Context, stream uint64) error {
	db, err := dbfile.Open(ctx, d.Path)
	if err != nil {
		return err
	}
	defer db.Close()
	if wal, err := db.WAL(); err == nil && wal.Includes(dbfile.PositionOf(d.Dir.LastStaged(stream))) && db.AwaitsCheckpoint() {
		return nil
	}
	return db.PrepareWrites()
}

// restoreEntry restores one database of a directory to a temporary file, and passes that to use.
func (d *File) restoreEntry(ctx context.Context, e dbfile.Entry, at time.Time, use func(file string) error) (replica.Point, error) {
	p, err := d.Replica.Near(ctx, positionOf(e), at)
	if err == nil {
		err = d.withRestored(ctx, p, use)
	}
	if err != nil {
		return p, fmt.Errorf("%s: %w", e.Name, err)
	}
	return p, nil
}
