package localfile

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// OtherFiles is what a host knows about the files of its directory that are not databases.
type OtherFiles struct {
	Exclude       filetree.Exclusions
	ReportOwnFile func(path string) // tells people of a file that only this host has; optional
	FilePoll      time.Duration     // see filetree.Config.Poll

	// A promotion sets these.
	FollowsStop  bool            // the old primary has given up, as it does when its directory is deleted
	DeletedFiles map[string]bool // by the commit log
	MissingFiles []string        // that the new primary lacks, or has in an earlier state

	ToldOfNeighbours bool // of a single file
}

// Objects returns the place of the files' contents in the bucket.
func (o *Owner) Objects() filetree.Objects {
	return filetree.Objects{Small: o.Replica.Bucket, Large: o.Replica.Patient()}
}

func (d *Directory) newMirror(isDatabase func(name string) bool) *filetree.Mirror {
	o := d.catalog.owner
	return &filetree.Mirror{
		Root: d.root, Objects: o.Objects(), Exclude: o.Exclude, Log: o.Log, Journal: filetree.Journal{}, IsMember: isDatabase, Report: o.ReportOwnFile,
	}
}

// fileFollower keeps a standby's other files at the state of its catalog.
type fileFollower struct {
	*filetree.Mirror
	lastRow  int64
	stale    []string  // paths that may differ from the journal
	loaded   time.Time // the whole journal
	compared time.Time
	took     time.Duration
	tail     filetree.Tail
}

// readJournal reads the catalog's new rows. If those do not continue the known ones, it reads all.
// So it does once a day, to forget those that have expired.
func (c *DirectoryCopy) readJournal(ctx context.Context) error {
	f := &c.others
	rows, err := dbfile.ReadJournal(ctx, c.Path, f.lastRow)
	if err != nil {
		return err
	}
	if f.lastRow > 0 && (len(rows) == 0 || rows[0].ID != f.lastRow || time.Since(f.loaded) > 24*time.Hour) {
		f.Journal, f.lastRow, f.compared = filetree.Journal{}, 0, time.Time{}
		return c.readJournal(ctx)
	}
	if f.lastRow > 0 {
		rows = rows[1:]
	} else {
		f.loaded = time.Now()
	}
	if err := f.Journal.Add(rows); err != nil {
		return err
	}
	for _, row := range rows {
		f.lastRow, f.stale = row.ID, append(f.stale, row.Name)
	}
	return nil
}

// followFiles applies the new versions. In a five-hundredth of the time, it also compares the whole directory.
func (c *DirectoryCopy) followFiles(ctx context.Context) (err error) {
	f := &c.others
	pause := max(10*time.Second, 500*f.took)
	if f.IsUnsure() {
		pause = max(5*time.Second, 10*f.took)
	}
	if time.Since(f.compared) <= pause {
		err = f.Apply(ctx, f.stale)
	} else if f.took, err = f.Reconcile(ctx); err == nil {
		f.compared = time.Now()
	}
	if err == nil {
		f.stale = nil
	}
	return err
}

// hasFiles reports whether the directory has the journal's state.
func (f *fileFollower) hasFiles() bool { return !f.compared.IsZero() && len(f.stale) == 0 }

// findFiles finds the changes in a log that the directory lacks.
func (c *DirectoryCopy) findFiles(log *commitlog.Contents, end replica.Position) error {
	logged, err := log.FilesAfter(end)
	if err != nil {
		return err
	}
	c.others.tail, err = c.others.Journal.ReadTail(logged)
	return err
}

// replayFiles also repairs what another program has done to a small directory since the last comparison.
func (c *DirectoryCopy) replayFiles(ctx context.Context, hasLog bool) error {
	const quick = 20 * time.Millisecond
	f := &c.others
	if f.took < quick {
		if _, err := f.Reconcile(ctx); err != nil {
			return err
		}
	}
	if !hasLog {
		f.tail = filetree.Tail{}
	}
	deleted, failed, err := f.Replay(f.tail, !c.owner.FollowsStop)
	c.owner.DeletedFiles = deleted
	c.owner.MissingFiles = slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.Missing(), f.tail.Unfinished, failed))))
	return err
}

// HasFilesOf reports whether the directory of a primary that has rebooted has every file in its standby's log. d may be nil.
func (d *Directory) HasFilesOf(log *commitlog.Contents) bool {
	if d == nil {
		return true
	}
	logged, err := log.FilesAfter(commitlog.Latest)
	if err != nil {
		return false
	}
	tail, err := filetree.Journal{}.ReadTail(logged)
	return err == nil && tail.IsIn(d.root)
}

// RestoredOthers describes the restored files that are not databases.
type RestoredOthers struct {
	Files   int      `json:"files"`
	Bytes   int64    `json:"bytes"`
	Missing []string `json:"missing,omitempty"` // the bucket lacks their contents
	Kept    []string `json:"kept,omitempty"`    // the new paths of differing files that were in the way
}

// restoreOthers restores the files of a restored catalog, for databases that were restored to other times than it names.
func (o *Owner) restoreOthers(ctx context.Context, catalog string, databases []RestoredFile) (r RestoredOthers, err error) {
	isDatabase := func(name string) bool {
		return slices.ContainsFunc(databases, func(f RestoredFile) bool { return f.Name == name })
	}
	m := o.Directory.newMirror(isDatabase)
	m.Report = func(path string) { r.Kept = append(r.Kept, path) }
	if err := readJournalInto(ctx, m.Journal, catalog); err != nil {
		return r, err
	}
	if err := o.alignJournal(ctx, m.Journal, databases); err != nil {
		return r, err
	}
	names := slices.DeleteFunc(slices.Collect(maps.Keys(m.Journal)), func(name string) bool { return !m.Journal.Has(name) })
	r.Files, r.Bytes = m.Journal.Total()
	if err := o.RequireSpace(r.Bytes-m.Journal.SizeIn(o.Home), "the restore of the other files"); err != nil {
		return r, err
	}
	err = m.Apply(ctx, names)
	r.Missing = m.Missing()
	return r, err
}

func readJournalInto(ctx context.Context, j filetree.Journal, catalog string) error {
	rows, err := dbfile.ReadJournal(ctx, catalog, 0)
	if err != nil {
		return fmt.Errorf("read the list of files: %w", err)
	}
	return j.Add(rows)
}

// DownloadJournal reads the journal of a directory's replica. It needs no state directory, only a temporary file.
func DownloadJournal(ctx context.Context, r *replica.Replica, p replica.Position) (filetree.Journal, error) {
	file, err := os.CreateTemp("", "holdfast-catalog-")
	if err != nil {
		return nil, fmt.Errorf("create a file for the catalog: %w", err)
	}
	defer func() { _ = os.Remove(file.Name()) }()
	defer file.Close()
	if err := r.Restore(ctx, p, dbfile.NewImage(file), func(error) {}); err != nil { // Replica.Status reports damage
		return nil, fmt.Errorf("download the catalog: %w", err)
	}
	j := filetree.Journal{}
	return j, readJournalInto(ctx, j, file.Name())
}

// alignJournal adds the files that rows may refer to, if compaction has left a database only at another time than its entry's.
func (o *Owner) alignJournal(ctx context.Context, j filetree.Journal, databases []RestoredFile) error {
	var from, to time.Time
	for _, f := range databases {
		if f.offset < 0 && (from.IsZero() || f.Time.Before(from)) {
			from = f.Time
		} else if f.offset > 0 && f.Time.After(to) {
			to = f.Time
		}
	}
	if !from.IsZero() {
		j.Undelete(from.UnixNano())
	}
	if to.IsZero() {
		return nil
	}
	h, err := o.Replica.History(ctx)
	if err != nil {
		return err
	}
	p, err := o.Replica.Resolve(ctx, h.Current, to.Add(2*replica.CoarseStep))
	if err != nil {
		return err
	}
	later := filetree.Journal{}
	err = o.withRestoredIn(ctx, "later", p, func(file string) error { return readJournalInto(ctx, later, file) })
	j.Extend(later, to.Add(time.Second).UnixNano()) // a change is noticed a moment after it
	return err
}

// hasDatabase reports whether a database has this name here, or is about to.
func (c *DirectoryCopy) hasDatabase(name string) bool {
	return c.members[name] != nil || layout.NamesDatabase(name) && c.IsManaged(name)
}
