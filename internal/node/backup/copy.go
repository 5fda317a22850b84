package backup

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// keepCopy updates archive.copy_to every interval and after each backup.
func (t *term) keepCopy(ctx context.Context, src *archive.Archive, shipper *ship.Shipper) {
	s, prunedAfter, following := t.service, "", false
	mirror := archive.Mirror{Progress: func(archiveapi.Progress) { t.noteProgress(alarm.ArchiveCopyFailing) }}
	for delay := time.Duration(0); wait.ForSignal(ctx, delay, t.copyNow); {
		delay = tickInterval
		if !caughtUp(t.shipping()) {
			t.expect(alarm.ArchiveCopyFailing, time.Time{}, 0)
			continue
		}
		delay = t.settings.policy.CopyInterval
		began, newest := time.Now(), s.Status().LastBackupID
		t.expect(alarm.ArchiveCopyFailing, began, maxStall) // one object may take minutes
		o := archive.Options{Options: t.settings.CopyTo.Options}
		dst, err := s.open(ctx, o)
		seen, copied := archive.Unknown, archive.CopyResult{}
		if err == nil && !following {
			seen, err = shipper.Compare(ctx, dst)
		}
		if err == nil && prunedAfter == "" {
			err = s.markPredecessors(ctx, o)
		}
		if err == nil {
			dst.MayStart = t.mayStart(o)
			copied, err = mirror.Update(ctx, dst, src, seen)
		}
		if err == nil {
			err = mirror.CheckComplete(ctx, dst, copied)
		}
		if following = err == nil; !following {
			t.report(alarm.ArchiveCopyFailing, fmt.Errorf("cannot update the copy at %s: %w", t.settings.CopyTo.URL, err))
			continue
		}
		t.report(alarm.ArchiveCopyFailing, nil)
		t.share(func(x *api.SharedArchiveStatus) { x.LastCopy = began })
		if newest != prunedAfter {
			prunedAfter = newest
			t.prune(ctx, dst, mirror.Catalog, archive.Retention{Verified: copied.Verified})
			mirror.ResetBackups()
		}
		t.expect(alarm.ArchiveCopyFailing, time.Time{}, 0)
	}
}

// memberKeepingMore returns a reachable member with a longer retention, or "". A member that
// joined with an outdated node.yaml must not delete backups when it becomes the primary.
func (s *Service) memberKeepingMore(ctx context.Context) cluster.NodeID {
	for _, n := range s.State().ClusterState.Nodes {
		if theirs, err := s.statusOf(ctx, n.ID); err == nil && theirs.KeepsMore(s.Status()) {
			return n.ID
		}
	}
	return ""
}

// loadFunc returns the catalog of an archive.
type loadFunc func(context.Context, *archive.Archive) (*archive.Catalog, error)

// prune applies the retention, and what keep adds to it. A failure is only logged, since some buckets forbid deletion.
// The tracked catalog shows whether anything is due, and only a new listing what may be deleted.
// prune reports whether it may have changed the archive.
func (t *term) prune(ctx context.Context, a *archive.Archive, tracked loadFunc, keep archive.Retention) (changed bool) {
	keep.Backups, keep.Window = t.settings.policy.Keep, t.settings.policy.KeepFor
	if node := t.service.memberKeepingMore(ctx); node != "" {
		t.service.Log.Warn("not pruning the archive: another member has a longer retention", "member", node)
		return false
	}
	planFor := func(c *archive.Catalog, err error) (archive.PrunePlan, error) {
		if err != nil {
			return archive.PrunePlan{}, err
		}
		return c.PlanPrune(keep, time.Now())
	}
	c, err := tracked(ctx, a)
	plan, err := planFor(c, err)
	changed = err == nil && !plan.Empty()
	if changed {
		if plan, err = planFor(a.Reload(ctx, c)); err == nil {
			err = a.Prune(ctx, plan)
		}
	}
	if err != nil {
		t.service.Log.Warn("cannot prune the archive", "archive", a.URL(), "error", err)
	} else if plan.Bytes > 0 {
		t.service.Log.Info("pruned the archive", "archive", a.URL(), "backups", len(plan.Delete), "wal_segments", plan.Segments)
	}
	return changed
}
