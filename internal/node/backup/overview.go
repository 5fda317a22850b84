package backup

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const maxListed = 60

func overviewOf(c *archive.Catalog) *api.BackupOverview {
	o := &api.BackupOverview{}
	for _, r := range c.Ranges() {
		o.Ranges = append(o.Ranges, api.RestorableSpan{From: r.From, To: r.To})
	}
	for _, b := range c.Backups[max(0, len(c.Backups)-maxListed):] {
		v := b.Verification
		o.Backups = append(o.Backups, api.ListedBackup{ID: b.ID, Finished: b.EndTime, Restorable: c.Restorable(b) && b.Doubt() == "" && (v == nil || v.OK), Verified: v != nil && v.OK})
	}
	return o
}

// summarize also returns the newest restorable backup and the latest verification that still counts. It leaves NextBackup unset.
func summarize(c *archive.Catalog) (sum api.BackupSummary, newest archive.Backup, latest archive.Verification) {
	sum.Gaps = len(c.Gaps())
	for _, b := range c.Backups {
		if c.Restorable(b) {
			sum.Backups, newest = sum.Backups+1, b
			sum.LastBackupID, sum.LastBackup, sum.LastFullBackup = b.ID, b.EndTime, b.Full().EndTime
		}
		if v := b.Verification; v != nil && !v.Time.Before(latest.Time) && (!v.OK || c.Restorable(b)) {
			latest = *v
			if v.OK {
				sum.LastVerified = v.Time
			}
		}
	}
	if ranges := c.Ranges(); len(ranges) > 0 {
		sum.RestorableFrom = ranges[len(ranges)-1].From
	}
	return sum, newest, latest
}

// goneFrom returns the IDs of the restorable backups that a later listing lacks. o may be nil.
func goneFrom(o *api.BackupOverview, c *archive.Catalog) (ids []string) {
	if o == nil {
		return nil
	}
	for _, l := range o.Backups {
		if l.Restorable && !slices.ContainsFunc(c.Backups, func(b archive.Backup) bool { return b.ID == l.ID }) {
			ids = append(ids, l.ID)
		}
	}
	return ids
}

// Overview returns nil unless this member archives. It does no I/O.
func (s *Service) Overview() *api.BackupOverview {
	if c, t := s.current(); t != nil && t.settings == c {
		return t.overview.Load()
	}
	return nil
}
