package restore

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive"
)

// withEarlierArchive adds to a failed plan's error where the target is, if that may precede a
// major upgrade. Each major version has its own archive.
func withEarlierArchive(ctx context.Context, a *archive.Archive, c *archive.Catalog, t Target, err error) error {
	if t == (Target{}) || !errors.Is(err, ErrUnreachable) && !errors.Is(err, archive.ErrNoBackup) || covers(c, t) {
		return err
	}
	for _, old := range a.Predecessors(ctx) {
		if t.Time.IsZero() && t.LSN == 0 {
			return fmt.Errorf("%w\nIf that was before the major upgrade, use the old archive: --from %s", err, old.URL())
		}
		if c, failed := old.Load(ctx, 0); failed == nil && covers(c, t) {
			return fmt.Errorf("%w\nWhat happened before the major upgrade is in the old archive: use --from %s, which needs PostgreSQL %d", err, old.URL(), c.Backups[0].Major())
		}
	}
	return err
}

// covers reports whether a time or an LSN comes after the end of the first backup.
func covers(c *archive.Catalog, t Target) bool {
	if len(c.Backups) == 0 {
		return false
	}
	first := c.Backups[0]
	return !t.Time.IsZero() && !t.Time.Before(first.EndTime) || t.LSN != 0 && t.LSN >= first.EndLSN
}
