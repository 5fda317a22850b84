package backup

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
)

// keepCopy updates archive.copy_to every interval and after each backup.
func (t *term) keepCopy(ctx context.Context, src *archive.Archive) {
	s, prunedAfter := t.service, ""
	for delay := time.Duration(0); wait(ctx, delay, t.copyNow); {
		if delay = tickInterval; !caughtUp(t.shipping()) {
			continue
		}
		delay = t.settings.policy.CopyInterval
		began, newest := time.Now(), s.Status().LastBackupID
		dst, err := s.open(ctx, archive.Options{Options: t.settings.CopyTo.Options})
		if err == nil {
			_, err = archive.Copy(ctx, dst, src, nil)
		}
		if err != nil {
			t.report(alarmCopy, fmt.Errorf("cannot update the copy at %s: %w", t.settings.CopyTo.URL, err))
			continue
		}
		t.report(alarmCopy, nil)
		s.share(func(x *Shared) { x.LastCopy = began })
		if newest != prunedAfter {
			prunedAfter = newest
			t.prune(ctx, dst)
		}
	}
}

// prune applies the retention. A failure is only logged, since some buckets forbid deletion.
func (t *term) prune(ctx context.Context, a *archive.Archive) {
	var plan archive.PrunePlan
	c, err := a.Load(ctx, 0)
	if err == nil {
		plan, err = c.PlanPrune(archive.Retention{Backups: t.settings.policy.Keep, Window: t.settings.policy.KeepFor}, time.Now())
	}
	if err == nil {
		err = a.Prune(ctx, plan)
	}
	if err != nil {
		t.service.Log.Warn("cannot prune the archive", "archive", a.URL(), "error", err)
	} else if plan.Bytes > 0 {
		t.service.Log.Info("pruned the archive", "archive", a.URL(), "backups", len(plan.Delete), "wal_segments", plan.Segments)
	}
}
