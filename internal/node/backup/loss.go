package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// Findings this close together are one loss.
	sameLoss   = time.Minute
	sameRepair = 15 * time.Minute
)

// nextLoss returns the loss to keep after another finding. l may be nil.
func nextLoss(l *api.ArchiveLoss, next api.ArchiveLoss) *api.ArchiveLoss {
	switch {
	case l == nil:
	case next.Repaired && next.At.Sub(l.At) < sameRepair, !l.Repaired && next.At.Sub(l.At) < sameLoss:
		return l
	}
	return &next
}

// lossTime returns zero for nil.
func lossTime(l *api.ArchiveLoss) time.Time {
	if l == nil {
		return time.Time{}
	}
	return l.At
}

func (t *term) noteLoss(text string, repaired bool) {
	if text != "" {
		t.share(func(x *api.SharedArchiveStatus) {
			x.LastLoss = nextLoss(x.LastLoss, api.ArchiveLoss{At: time.Now(), Text: text, Repaired: repaired})
		})
	}
}

// isOwnGap reports whether a problem is the WAL that this term has released. archive-gap tells of that.
func (t *term) isOwnGap(problem error) bool {
	damage, ok := errors.AsType[*archive.DamageError](problem)
	return ok && t.releasedAt.Load() != nil && slices.ContainsFunc(t.shipping().Gaps, func(g archive.Gap) bool { return g.Key == damage.Key })
}

// keptReports bounds Shared.Reports.
const keptReports = 8

// reportDamage tells the primary if err is about a corrupt object. Audits find missing ones by themselves.
func (s *Service) reportDamage(ctx context.Context, err error) {
	damage, ok := errors.AsType[*archive.DamageError](err)
	if !ok || errors.Is(damage, bucket.ErrNotFound) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	if _, err := s.call(ctx, s.State().ClusterState.Primary.Node, Request{Op: opDamaged, Damage: damage}); err != nil {
		s.Log.Warn("cannot tell the primary of a corrupt archive object", "key", damage.Key, "error", err)
	}
}

// noteDamage has the audits of this primary and of its successors read a reported object.
func (t *term) noteDamage(damage *archive.DamageError) {
	t.noteLoss(fmt.Sprintf("the archive was found damaged: %v", damage), false)
	t.share(func(x *api.SharedArchiveStatus) {
		others := slices.DeleteFunc(slices.Clone(x.Reports), func(r archiveapi.DamageReport) bool { return r.Key == damage.Key })
		others = append(others, archiveapi.DamageReport{Key: damage.Key, AtUnix: time.Now().Unix()})
		x.Reports = others[max(0, len(others)-keptReports):]
	})
	wait.Signal(t.auditNow)
}

func (s *Service) reports() []archiveapi.DamageReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shared.Reports
}

// auditLoss describes what an audit found lost since the verdict before it, or returns "".
func auditLoss(before verdict, found archive.Audit) (text string, repaired bool) {
	wasSound := !before.began.IsZero() && before.problem == nil
	switch now := (verdict{problem: found.Problem}); {
	case archive.IsFaultOfSource(found.Problem): // backup-verify-failed tells of it
	case archive.IsDamage(found.Problem) && !archive.IsDamage(before.problem):
		return fmt.Sprintf("the archive was found damaged: %v", found.Problem), false
	case now.needsBackup() && wasSound:
		return "the archive had lost its base backups", false
	case len(found.Repaired) > 0 && found.Problem == nil && wasSound:
		return fmt.Sprintf("the archive had lost %d of its WAL files, beginning with %s, and they were uploaded again", len(found.Repaired), slices.Min(found.Repaired)), true
	}
	return "", false
}

// catalogLoss describes what c lacks of an earlier listing, or returns "". Audits cover only the
// newest backup. pruned has the IDs of the backups that were deleted on purpose.
func catalogLoss(before *api.BackupOverview, was, is api.BackupSummary, c *archive.Catalog, pruned []string) string {
	if before == nil {
		before = &api.BackupOverview{}
	}
	gone := slices.DeleteFunc(goneFrom(before, c), func(id string) bool { return slices.Contains(pruned, id) })
	for _, b := range c.Backups {
		if b.Damage != nil && slices.ContainsFunc(before.Backups, func(l api.ListedBackup) bool { return l.ID == b.ID && l.Restorable }) {
			return fmt.Sprintf("backup %s was found damaged: %v", b.ID, b.Damage)
		}
	}
	switch {
	case is.LastBackup.Before(was.LastBackup) && !slices.ContainsFunc(c.Backups, func(b archive.Backup) bool { return b.ID == was.LastBackupID }):
		return fmt.Sprintf("the archive had lost its newest base backup, %s", was.LastBackupID)
	case len(gone) > 0:
		return fmt.Sprintf("the archive had lost %d of its base backups, beginning with %s", len(gone), gone[0])
	case is.Gaps > was.Gaps && was.Backups > 0:
		gaps := c.Gaps()
		return fmt.Sprintf("the archive was found to lack WAL from %s to %s", gaps[len(gaps)-1].Start, gaps[len(gaps)-1].End)
	}
	return ""
}
