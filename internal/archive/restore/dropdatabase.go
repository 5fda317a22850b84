package restore

import (
	"cmp"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// dropTracker keeps replay from ending inside a DROP DATABASE. That command marks
// the database invalid and deletes its files before it commits, so stopping just
// before a commit, as PostgreSQL's own targets do, would lose the database.
type dropTracker struct {
	backup archive.Backup

	sinceCommit xlog.LSN // the first mark or deletion after the latest commit
	lastMark    xlog.LSN
	targetDrop  xlog.LSN // where the drop by Target.BeforeXID begins
}

// firstMarking has the minor versions that introduced the mark. Later majors all have it.
var firstMarking = map[int]int{13: 130012, 14: 140009, 15: 150004}

// stopAt is t.stopAt, moved back before a drop in progress. It must see every record.
func (d *dropTracker) stopAt(t archiveapi.Target, r xlog.Record) xlog.LSN {
	stop := stopAt(t, r)
	switch _, commit := r.CommitTime(); {
	case stop != 0 && d.targetDrop != 0:
		return d.targetDrop
	case stop != 0 && commit && d.sinceCommit != 0: // this omits no commit
		return min(stop, max(d.sinceCommit, d.backup.EndLSN))
	case commit:
		d.sinceCommit = 0
	case r.OverwritesDatabaseRow() && d.backup.Version >= firstMarking[d.backup.Major()]:
		d.sinceCommit, d.lastMark = cmp.Or(d.sinceCommit, r.Start), r.Start
	case r.DropsDatabase():
		d.sinceCommit = cmp.Or(d.sinceCommit, r.Start)
		if t.BeforeXID != 0 && r.XID() == t.BeforeXID {
			d.targetDrop = cmp.Or(d.lastMark, r.Start)
		}
	}
	return stop
}
