package localfile

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync/atomic"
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

	Lost time.Time // see replica.Heartbeat; of the last primary

	FoundStale atomic.Bool // a database that the start has replaced by the bucket's

	// A promotion sets these.
	LateFiles    []filetree.Late // that the old primary had not sent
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
	Late    []string `json:"late,omitempty"`    // they were still on their way, and are missing or in an earlier state
	Kept    []string `json:"kept,omitempty"`    // the new paths of differing files that were in the way
}

// restoreOthers restores the files of a restored catalog, for databases that were restored to other times than it names.
func (o *Owner) restoreOthers(ctx context.Context, catalog string, databases []RestoredFile) (r RestoredOthers, err error) {
	isDatabase := func(name string) bool {
		return slices.ContainsFunc(databases, func(f RestoredFile) bool { return f.Name == name })
	}
	m := o.Directory.newMirror(isDatabase)
	m.Report = func(path string) { r.Kept = append(r.Kept, path) }
	late, err := readJournalInto(ctx, m.Journal, catalog)
	if err != nil {
		return r, err
	}
	m.Journal.TakeBack(m.Journal.AccidentBegan(o.Lost))
	if err := o.alignJournal(ctx, m.Journal, databases); err != nil {
		return r, err
	}
	names := slices.DeleteFunc(slices.Collect(maps.Keys(m.Journal)), func(name string) bool { return !m.Journal.Has(name) })
	r.Files, r.Bytes = m.Journal.Total()
	r.Late = filetree.Describe(m.Journal.Lacks(late))
	if err := o.RequireSpace(r.Bytes-m.Journal.SizeIn(o.Home), "the restore of the other files"); err != nil {
		return r, err
	}
	err = m.Apply(ctx, names)
	r.Missing = m.Missing()
	return r, err
}

// readJournalInto returns the catalog's late files.
func readJournalInto(ctx context.Context, j filetree.Journal, catalog string) ([]filetree.Late, error) {
	rows, late, err := dbfile.ReadJournal(ctx, catalog, 0)
	if err != nil {
		return nil, fmt.Errorf("read the list of files: %w", err)
	}
	if err := j.Add(rows); err != nil {
		return nil, err
	}
	return filetree.DecodeLate(late)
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
	_, err = readJournalInto(ctx, j, file.Name())
	return j, err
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
	err = o.withRestoredIn(ctx, "later", p, func(file string) error {
		_, err := readJournalInto(ctx, later, file)
		return err
	})
	j.Extend(later, to.Add(time.Second).UnixNano()) // a change is noticed a moment after it
	return err
}

// hasDatabase reports whether a database has this name here, or is about to.
func (c *DirectoryCopy) hasDatabase(name string) bool {
	return c.members[name] != nil || layout.NamesDatabase(name) && c.IsManaged(name)
}
