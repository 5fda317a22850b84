package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// leeway says which databases a start may restore in place of refusing them.
type leeway int

const (
	refuseStale      leeway = iota
	restoreTruncated        // those that have lost the end of their WAL
	restoreStale
)

// admitMembers compares each file with the catalog, which has been admitted. It restores those that are missing or stale. d may be nil.
func (d *directory) admitMembers(ctx context.Context, catalog evidence, may leeway) error {
	if d == nil {
		return nil
	}
	entries, err := d.entries(ctx)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if err := d.withMember(entry, func(m *database) error { return m.admitOrRestore(ctx, entry, catalog, may) }); err != nil {
			return err
		}
	}
	return nil
}

func (d *database) admitOrRestore(ctx context.Context, entry dbfile.Entry, catalog evidence, may leeway) error {
	switch {
	case catalog.force && d.dir.Updating && exists(d.Path):
		return refuse("%s is a torn standby: run without --force to restore it again", d.Path)
	case catalog.force:
		return d.checkWAL(d.memberEvidence(entry, catalog))
	case d.dir.Role == roleStandby: // a promotion or an earlier restore was interrupted
		return d.restoreInPlace(ctx, entry)
	case !exists(d.Path):
		_, err := d.restoreEntry(ctx, entry, time.Time{}, d.install)
		return err
	}
	err := d.admitMember(ctx, entry, catalog)
	stale := errors.Is(err, ErrRefused) || errors.Is(err, dbfile.ErrNotDatabase) || errors.Is(err, dbfile.ErrCorrupt)
	allowed := may == restoreStale || may == restoreTruncated && errors.Is(err, errStale)
	if !stale || !allowed || errors.Is(err, errUndated) {
		return err
	}
	d.Log.Warn("local file is not the newest state", "error", err, "hint", rollbackHint)
	if err := d.carryOut(ctx, plan.Request{Event: plan.Follow, Complete: catalog.beat.Complete}); err != nil {
		return err
	}
	return d.restoreInPlace(ctx, entry)
}

// restoreInPlace brings a member that is a standby's file to its entry.
func (d *database) restoreInPlace(ctx context.Context, entry dbfile.Entry) error {
	c := newFileCopy(d, func() {})
	defer c.close()
	if err := c.checkFile(ctx, true); err != nil || reached(entry, c) {
		return err
	}
	p, err := d.replica.Near(ctx, positionOf(entry), time.Time{})
	if err != nil {
		return fmt.Errorf("%s: %w", entry.Name, err)
	}
	return c.restore(ctx, fmt.Sprint(entry.Epoch), p)
}

// recoverCatalog restores the catalog of a directory that has lost it, so that admit can judge
// its databases. They may have commits that the bucket lacks. It is not for a start with --force.
func (o *fileOwner) recoverCatalog(ctx context.Context, h replica.History) error {
	lacksCatalog := o.directory != nil && !exists(o.Path) && o.dir.Role != roleStandby
	if !lacksCatalog || h.Current == nil {
		return nil
	}
	names := o.directory.databases()
	isReplicated := func(name string) bool { return o.directory.belongsTo(ctx, name, h.Current.Database) }
	wasPrimary := len(names) > 0 && h.Current.Node == o.dir.Node
	if !wasPrimary && !slices.ContainsFunc(names, isReplicated) {
		return nil
	}
	p, err := o.replica.Resolve(ctx, h.Current, time.Time{})
	if errors.Is(err, replica.ErrEmpty) || errors.Is(err, replica.ErrDamaged) {
		return nil
	}
	if err != nil {
		return err
	}
	return o.withRestored(ctx, p, func(file string) error {
		if err := removeDatabase(o.Path); err != nil { // its journals
			return err
		}
		return o.install(file)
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
	err := d.adviseOn(v, d.requireEqualAt(ctx, positionOf(entry)))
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
	if wal, err := db.WAL(); err == nil && wal.Includes(dbfile.PositionOf(d.dir.lastStaged(stream))) && db.AwaitsCheckpoint() {
		return nil
	}
	return db.PrepareWrites()
}

// restoreEntry restores one database of a directory to a temporary file, and passes that to use.
func (d *database) restoreEntry(ctx context.Context, e dbfile.Entry, at time.Time, use func(file string) error) (replica.Point, error) {
	p, err := d.replica.Near(ctx, positionOf(e), at)
	if err == nil {
		err = d.withRestored(ctx, p, use)
	}
	if err != nil {
		return p, fmt.Errorf("%s: %w", e.Name, err)
	}
	return p, nil
}
