package archive

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	recentBackups = 8             // that a Tracker lists every time
	olderBackups  = 6 * time.Hour // between its listings of the others
)

// Tracker loads the catalog of the latest timeline again and again. Only the first time costs as
// much as Load. Later it lists the newest backups, the end of the WAL, and one older page of WAL
// in turn, so what it says of older objects may be out of date. The zero value is ready to use,
// for one archive and by one goroutine.
type Tracker struct {
	last          *Catalog
	backupsListed time.Time // all of them
}

// Reset makes the next Load list everything.
func (t *Tracker) Reset() { t.last = nil }

// ResetBackups makes the next Load list all backups.
func (t *Tracker) ResetBackups() { t.backupsListed = time.Time{} }

// Load returns the catalog of a.
func (t *Tracker) Load(ctx context.Context, a *Archive) (*Catalog, error) {
	id, err := a.requireIdentity(ctx)
	if err != nil {
		return nil, err
	}
	c, x, err := t.list(ctx, a, id)
	if err != nil {
		return nil, err
	}
	c.Backups = linkAll(c.Backups, nil)
	return a.complete(ctx, c, x, 0)
}

// list returns a catalog that has only the backups, not yet linked, and the WAL.
func (t *Tracker) list(ctx context.Context, a *Archive, id Identity) (c *Catalog, x *Index, err error) {
	if t.last != nil && t.last.WAL.Identity != id {
		t.Reset()
	}
	c = &Catalog{}
	if err := t.listBackups(ctx, a, c); err != nil {
		return nil, nil, err
	}
	needed := firstNeeded(c.Backups, id)
	if t.last == nil || needed.Compare(t.last.WAL.from) < 0 { // an older backup may have been copied back
		x, err = a.ListWAL(ctx, id, xlog.Segment{})
	} else {
		x = t.last.WAL.clone()
		if slices.ContainsFunc(t.last.Backups, func(b Backup) bool { _, err := c.Backup(b.ID); return err != nil }) {
			x.sweep = x.from // one page passes over all that was pruned
		}
		x.archive = a
		x, err = x.refresh(ctx)
		if err == nil {
			err = x.listSkippedHistories(ctx)
		}
	}
	if err != nil {
		t.ResetBackups()
		return nil, nil, err
	}
	x.skipPruned(needed)
	t.last = &Catalog{Backups: c.Backups, unfinished: c.unfinished, WAL: &Stream{Index: x}}
	return c, x, nil
}

// listBackups takes the older backups from the last catalog, unless the newer ones have changed.
func (t *Tracker) listBackups(ctx context.Context, a *Archive, c *Catalog) (err error) {
	if t.last != nil && len(t.last.Backups) > 0 && time.Since(t.backupsListed) < olderBackups {
		n := max(len(t.last.Backups)-recentBackups, 0)
		from := t.last.Backups[n].ID
		if n == 0 && len(t.last.unfinished) > 0 { // it may still be running
			from = min(from, t.last.unfinished[0].ID)
		}
		recent, unfinished, err := a.loadBackups(ctx, from)
		if err != nil {
			return err
		}
		if slices.EqualFunc(recent, t.last.Backups[n:], func(a, b Backup) bool { return a.ID == b.ID }) {
			c.Backups = slices.Concat(t.last.Backups[:n], recent)
			c.unfinished = append(slices.DeleteFunc(slices.Clone(t.last.unfinished), func(b Backup) bool { return b.ID >= from }), unfinished...)
			return nil
		}
	}
	began := time.Now()
	if c.Backups, c.unfinished, err = a.loadBackups(ctx, ""); err == nil {
		t.backupsListed = began
	}
	return err
}

// ListEnd lists enough WAL to show where the archive ends.
func (a *Archive) ListEnd(ctx context.Context, id Identity) (*Index, error) {
	b, _, err := a.findBackup(ctx, "", func(b Backup) bool { return b.SystemID == id.SystemID })
	if err == nil {
		x, err := a.ListWAL(ctx, id, wal.SegmentAt(b.Timeline, b.BeginLSN, id.segmentSize()))
		if err != nil || x.Tip().End != 0 {
			return x, err
		}
	}
	return a.ListWAL(ctx, id, xlog.Segment{})
}
