package restore

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
)

// ChooseArchive follows the major upgrades that have ended the named archive. It returns the latest
// archive, unless o names a backup, a timeline or a target that only an earlier one has.
func ChooseArchive(ctx context.Context, named *archive.Archive, o Options) (*archive.Archive, error) {
	latest, err := named.Latest(ctx)
	wantsLatest := o.Backup == "" && o.Timeline == 0 && o.Target == archiveapi.Target{}
	if err != nil || latest == named || wantsLatest {
		return latest, err
	}
	for _, a := range append([]*archive.Archive{latest}, latest.Predecessors(ctx)...) {
		if a.Cluster == named.Cluster {
			break
		}
		switch err := find(ctx, a, o); {
		case err == nil, archive.IsDamage(err): // the command reports the damage
			return a, nil
		case !errors.Is(err, ErrUnreachable) && !errors.Is(err, archive.ErrNoBackup) && !errors.Is(err, archive.ErrNoArchive):
			return nil, fmt.Errorf("search %s, which continues %s after a major upgrade: %w", a.URL(), named.URL(), err)
		}
	}
	return named, nil
}

// find succeeds if what o names belongs to a.
func find(ctx context.Context, a *archive.Archive, o Options) error {
	if o.Backup != "" {
		_, err := a.Backup(ctx, o.Backup)
		return err
	}
	c, err := a.Load(ctx, o.Timeline)
	if err != nil || covers(c, o.Target) {
		return err
	}
	_, err = makePlan(ctx, c, o)
	return err
}

// withEarlierArchive adds to a failed plan's error where the target is, if that may precede a
// major upgrade. Each major version has its own archive.
func withEarlierArchive(ctx context.Context, a *archive.Archive, c *archive.Catalog, t archiveapi.Target, err error) error {
	if t == (archiveapi.Target{}) && errors.Is(err, errNoBackups) {
		return withStateBeforeUpgrade(ctx, a, err)
	}
	if t == (archiveapi.Target{}) || !errors.Is(err, ErrUnreachable) && !errors.Is(err, archive.ErrNoBackup) || covers(c, t) {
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

// withStateBeforeUpgrade names what is left if a cluster was lost before its first backup after an upgrade.
func withStateBeforeUpgrade(ctx context.Context, a *archive.Archive, err error) error {
	for _, old := range a.Predecessors(ctx) {
		if c, failed := old.Load(ctx, 0); failed == nil {
			return fmt.Errorf("%w\nThe old archive lacks the commits since the major upgrade. To restore it, use --from %s --to-lsn %s", err, old.URL(), c.WAL.End)
		}
	}
	return err
}

// covers reports whether a time or an LSN comes after the end of the first backup.
func covers(c *archive.Catalog, t archiveapi.Target) bool {
	if len(c.Backups) == 0 {
		return false
	}
	first := c.Backups[0]
	return !t.Time.IsZero() && !t.Time.Before(first.EndTime) || t.LSN != 0 && t.LSN >= first.EndLSN
}
