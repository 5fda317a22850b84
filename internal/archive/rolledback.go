package archive

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A rollback leaves a record among those of lost commits. Earlier releases copy it, and take it for
// commits that are given up.

const rollbackInfix = "-rollback-"

// minUndoTime is how long the state from before a rollback stays at least.
const minUndoTime = 24 * time.Hour

// Rollback is the end of a history, from which a cluster was about to roll back. If that rollback
// was abandoned or undone, the cluster's history includes it.
type Rollback struct {
	archiveapi.Tip
	Backup string `json:"backup"` // from which it can be restored
}

// PutRollback records r.
func (a *Archive) PutRollback(ctx context.Context, r Rollback) error {
	return a.putMarker(ctx, lostKey(r.Tip)+rollbackInfix+r.Backup+givenUpSuffix)
}

func isRollback(o bucket.Object) bool { return strings.Contains(path.Base(o.Key), rollbackInfix) }

// parseRollbacks returns the records, oldest first.
func parseRollbacks(objects []bucket.Object) (all []Rollback) {
	for _, o := range objects {
		fields, backup, found := strings.Cut(strings.TrimSuffix(path.Base(o.Key), givenUpSuffix), rollbackInfix)
		tip, err := parseLostTip(fields)
		if found && err == nil {
			all = append(all, Rollback{tip, backup})
		}
	}
	slices.SortStableFunc(all, func(a, b Rollback) int { return a.LastCommit.Compare(b.LastCommit) })
	return all
}

// follows reports whether the catalog's history includes all of r.
func (c *Catalog) follows(r Rollback) bool {
	return r.End <= c.WAL.History.End(r.Timeline) || r.Timeline > c.WAL.History.Timeline()
}

// RolledBack returns the histories that rollbacks have given up, oldest first. Retention may have
// pruned them.
func (c *Catalog) RolledBack() []Rollback {
	rollbacks := slices.DeleteFunc(parseRollbacks(c.lost), c.follows)
	abandoned := func(r Rollback) bool { // a later attempt gave up more of the same timeline
		return slices.ContainsFunc(rollbacks, func(later Rollback) bool { return later.Timeline == r.Timeline && later.End > r.End })
	}
	return slices.DeleteFunc(slices.Clone(rollbacks), abandoned)
}

// Undoable returns those of RolledBack that still have their backup. The catalog must not be partial.
func (c *Catalog) Undoable() []Rollback {
	return slices.DeleteFunc(c.RolledBack(), func(r Rollback) bool {
		_, err := c.Backup(r.Backup)
		return err != nil
	})
}

// MissingEnd returns the end that a rollback has recorded for the catalog's timeline, if the WAL no
// longer reaches it. Nobody can upload that again.
func (c *Catalog) MissingEnd() (_ archiveapi.Tip, missing bool) {
	for _, r := range slices.Backward(parseRollbacks(c.lost)) {
		if r.Timeline == c.Timeline() && r.End > c.WAL.End {
			return r.Tip, true
		}
	}
	return archiveapi.Tip{}, false
}

// TimelineAt returns the timeline that leads through the cluster's state at t, or 0 if the catalog's does.
func (c *Catalog) TimelineAt(t time.Time) xlog.Timeline {
	for _, r := range parseRollbacks(c.lost) {
		switch {
		case r.LastCommit.Before(t):
		case c.follows(r):
			return 0
		default:
			return r.Timeline
		}
	}
	return 0
}

// heldForUndo returns why a backup stays with all later WAL for the undo of a rollback, or "". The
// backups on the new history do not lead to what was given up.
func (c *Catalog) heldForUndo(id string, keep Retention, now time.Time) string {
	for _, r := range c.RolledBack() {
		if r.Backup != id {
			continue
		}
		newer := 0
		for _, b := range c.Backups {
			if c.counts(b) && b.BeginTime.After(r.LastCommit) {
				newer++
			}
		}
		if newer < keep.Backups || now.Sub(r.LastCommit) < max(keep.Window, minUndoTime) {
			return fmt.Sprintf("undoing the rollback of timeline %d needs it", r.Timeline)
		}
	}
	return ""
}
