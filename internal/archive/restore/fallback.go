package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive"
)

// BackupError means that an object of the chosen base backup is missing or corrupt.
type BackupError struct {
	Backup  string // its ID
	Instead string // an earlier backup that reaches the same target, if one is known
	Err     error
}

func (e *BackupError) Unwrap() error { return e.Err }

func (e *BackupError) Error() string {
	if e.Instead == "" {
		return fmt.Sprintf("%v; choose another backup with --backup", e.Err)
	}
	return fmt.Sprintf("%v; add --backup %s, which reaches the same point with more WAL", e.Err, e.Instead)
}

func damagedBackup(b archive.Backup) error { return &BackupError{Backup: b.ID, Err: b.Damage} }

// offerEarlierBackup sets Instead if err is a BackupError.
func offerEarlierBackup(ctx context.Context, a *archive.Archive, o Options, err error) {
	failed, ok := errors.AsType[*BackupError](err)
	if !ok {
		return
	}
	c, err := a.Load(ctx, o.Timeline)
	if err != nil {
		return // the damage is the error to report
	}
	c.Backups, o.Backup = unaffectedBackups(c.Backups, failed), ""
	if p, err := makePlan(ctx, c, o); err == nil {
		failed.Instead = p.backup.ID
	}
}

// unaffectedBackups returns the earlier backups that do not need the damaged object.
func unaffectedBackups(all []archive.Backup, failed *BackupError) []archive.Backup {
	damage, _ := errors.AsType[*archive.DamageError](failed.Err)
	ownsDamage := func(b archive.Backup) bool { return damage != nil && b.Owns(damage.Key) }
	return slices.DeleteFunc(all, func(b archive.Backup) bool {
		return b.ID >= failed.Backup || b.Damage != nil || slices.ContainsFunc(b.Chain(), ownsDamage)
	})
}
