package basebackup

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// An increment reads those pages of the main forks that the WAL names, and compares all other files
// by content. In any doubt, it compares the main forks too. A page's LSN, and a file's size and time,
// would miss changes.

// findParent returns the backup to build on. An error says why there is none.
func findParent(ctx context.Context, a *archive.Archive, secret []byte) (*archive.Parent, error) {
	c, err := a.LoadFrom(ctx, archive.Start{})
	if err != nil {
		return nil, err
	}
	parent, err := c.NextParent()
	if err != nil {
		return nil, err
	}
	return a.OpenParent(ctx, parent, secret)
}

// baseline tells which pages differ from the parent's.
type baseline struct {
	hashes  *pagelist.Table
	changes *xlog.Changes // nil if all pages are compared
}

// unusableParent means that only a full backup can succeed.
type unusableParent struct{ error }

// loadBaseline follows the WAL if it can, and otherwise reads the hashes of all pages.
func (j *job) loadBaseline(ctx context.Context, l *datafiles.Listing) (*baseline, error) {
	b, doubt := j.followWAL(ctx, l)
	if doubt == nil {
		j.backup.FromWAL = true
		return b, nil
	}
	j.backup.ComparedBecause = doubt.Error()
	j.Progress.Report("reading the last backup's page hashes", 0, 0)
	hashes, err := j.loadTable(ctx, j.parent.Size, j.parent.ReadHashes)
	if err != nil {
		return nil, unusableParent{err}
	}
	return &baseline{hashes: hashes}, nil
}

// loadTable reads hashes that cover about so many bytes of files.
func (j *job) loadTable(ctx context.Context, covered int64, read func(context.Context, *pagelist.Table) error) (*pagelist.Table, error) {
	table, err := pagelist.NewTable(j.ScratchDir)
	if err != nil {
		return nil, err
	}
	if j.CheckScratch != nil {
		err = j.CheckScratch(covered / pagelist.PageSize * pagelist.HashSize)
	}
	if err == nil {
		err = read(ctx, table)
	}
	if err != nil {
		return nil, errors.Join(err, table.Close())
	}
	return table, nil
}

// followWAL collects the changes from the parent's start to this backup's. The parent may have read
// a page before any change after its start, and replay covers all that follow this backup's.
func (j *job) followWAL(ctx context.Context, l *datafiles.Listing) (*baseline, error) {
	h, err := j.server.history(j.backup.Timeline)
	if err != nil {
		return nil, err
	}
	if err := doubtWAL(j.parent, situation{j.origin(), h, j.backup.BeginLSN, l.Size, j.Repaired}); err != nil {
		return nil, err
	}
	j.Progress.Report("finding the changed pages in the WAL", 0, 0)
	changes, compared := &xlog.Changes{}, int64(0)
	for _, f := range l.Files {
		if followsWAL(f) {
			changes.Watch(f.Relation, f.FirstBlock+uint32(f.Pages()))
		} else {
			compared += f.Size
		}
	}
	start := j.parent.BeginLSN
	if mutation.IncrementStartsAtParentsEnd.Active() {
		start = j.parent.EndLSN
	}
	err = j.server.scanWAL(ctx, h, start, j.backup.BeginLSN, j.listWAL, changes.Add)
	if err != nil && !mutation.IncrementIgnoresGaps.Active() {
		return nil, err
	}
	hashes, err := j.loadTable(ctx, compared, j.parent.ReadOutline)
	return &baseline{hashes, changes}, err
}

// situation is what decides whether the WAL since a parent names every changed page.
type situation struct {
	origin   archive.Origin
	history  xlog.History
	begin    xlog.LSN
	size     int64 // of the database
	repaired bool  // see Options
}

// cheapWAL is an amount of WAL whose scan costs little, however small the database.
const cheapWAL = 256 << 20

// doubtWAL says why an increment must compare all pages, or returns nil.
func doubtWAL(parent *archive.Parent, now situation) error {
	then := parent.Origin
	rebuilt := then.Member == now.origin.Member && then.Incarnation != now.origin.Incarnation
	settled := now.origin.DataChecksums == "on" || now.origin.DataChecksums == "off"
	switch {
	case parent.Outline.Key == "":
		return fmt.Errorf("an earlier release took backup %s", parent.ID)
	case (!settled || then.DataChecksums != now.origin.DataChecksums) && !mutation.IncrementIgnoresChecksums.Active():
		return fmt.Errorf("data_checksums is %s, and was %s for backup %s", now.origin.DataChecksums, then.DataChecksums, parent.ID)
	case (parent.Suspect != "" || now.repaired || rebuilt) && !mutation.IncrementIgnoresRepairs.Active():
		return fmt.Errorf("a member has had a damaged page or been rebuilt since backup %s began", parent.ID)
	case !parent.On(now.history) && !mutation.IncrementIgnoresHistory.Active():
		return fmt.Errorf("timeline %d forked before the end of backup %s", now.history.Timeline(), parent.ID)
	case now.begin < parent.EndLSN && !mutation.IncrementIgnoresOrder.Active():
		return fmt.Errorf("the last checkpoint precedes the end of backup %s", parent.ID)
	case int64(now.begin)-int64(parent.BeginLSN) > max(now.size/2, cheapWAL):
		return fmt.Errorf("the WAL since backup %s takes longer to read than the database", parent.ID)
	}
	return nil
}

// followsWAL reports whether the WAL names every change to a file. It does not for a free space map,
// nor when a bit of a visibility map is cleared.
func followsWAL(f *datafiles.File) bool {
	return f.Fork == datafiles.MainFork || f.Fork == datafiles.MapFork && mutation.IncrementTrustsWALForMaps.Active()
}

// next is datafiles.Reader.Next. A file can grow without any record, so all that the parent lacks is read.
func (b *baseline) next(f *datafiles.File, page int64) int64 {
	if b.changes == nil || !followsWAL(f) {
		return page
	}
	changed := int64(b.changes.Next(f.Relation, f.FirstBlock+uint32(page)) - f.FirstBlock)
	if changed == page || mutation.IncrementIgnoresExtension.Active() {
		return changed
	}
	wholePagesInBoth := min(b.hashes.Size(f.Path), f.Size) / pagelist.PageSize
	return min(changed, max(page, wholePagesInBoth))
}
