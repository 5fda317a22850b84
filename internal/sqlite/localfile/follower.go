package localfile

import (
	"context"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// deletionDelay is how long a standby keeps a deleted file, in case the primary is about to lose its databases too.
const deletionDelay = 5 * time.Second

// fileFollower keeps a standby's other files at the state of its catalog. Until a promotion, it may lag with large files and with deletions.
type fileFollower struct {
	*filetree.Mirror
	owner *Owner

	downloading []string // paths whose current versions arrive in the background

	lastRow  int64
	late     []filetree.Late
	stale    []string  // paths that may differ from the journal
	deferred []string  // those that can wait
	loaded   time.Time // the whole journal
	compared time.Time
	took     time.Duration
	tail     filetree.Tail

	offered   map[string]bool // the files that this host returns to the primary, or has returned
	stopOffer func()
}

func newFileFollower(m *filetree.Mirror, o *Owner) *fileFollower {
	return &fileFollower{Mirror: m, owner: o, stopOffer: func() {}}
}

func (f *fileFollower) close() {
	f.stopOffer()
	f.offered = nil
	f.Close()
}

// readJournal reads the catalog's new rows. If those do not continue the known ones, it reads all.
// So it does once a day, to forget those that have expired.
func (f *fileFollower) readJournal(ctx context.Context, catalog string) error {
	rows, late, err := dbfile.ReadJournal(ctx, catalog, f.lastRow)
	if err != nil {
		return err
	}
	if f.late, err = filetree.DecodeLate(late); err != nil {
		return err
	}
	if f.lastRow > 0 && (len(rows) == 0 || rows[0].ID != f.lastRow || time.Since(f.loaded) > 24*time.Hour) {
		f.Journal, f.lastRow, f.compared = filetree.Journal{}, 0, time.Time{}
		return f.readJournal(ctx, catalog)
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

// follow applies the new versions. In a five-hundredth of the time, it also compares the whole directory.
func (f *fileFollower) follow(ctx context.Context) (err error) {
	names, spared := slices.Concat(f.stale, f.deferred), map[string]bool{}
	held := f.Holds(f.late)
	f.offer(held)
	for _, name := range filetree.Names(held) {
		spared[name] = true
	}
	if !f.compared.IsZero() { // the first copy must be whole before the standby is ready
		f.downloading = f.Prefetch(f.late, names)
		for _, name := range f.downloading {
			spared[name] = true
		}
	}
	accident := f.Journal.AccidentBegan(f.owner.Lost)
	var deferred []string
	f.Spares = func(v *filetree.Version) bool {
		isRecent := time.Since(time.Unix(0, v.Changed)).Abs() < deletionDelay || v.Changed > accident
		spares := spared[v.Name] || v.Kind == filetree.Deleted && isRecent && !f.Journal.IsBelowFile(v.Name)
		if spares {
			deferred = append(deferred, v.Name)
		}
		return spares
	}
	pause := max(10*time.Second, 500*f.took)
	if f.IsUnsure() {
		pause = max(5*time.Second, 10*f.took)
	}
	if time.Since(f.compared) <= pause {
		err = f.Apply(ctx, names)
	} else if f.took, err = f.Reconcile(ctx); err == nil {
		f.compared = time.Now()
	}
	if err == nil {
		f.stale, f.deferred = nil, deferred
	}
	return err
}

// offer returns in the background the files that the primary lacks, and that this host has from its own time in that role.
func (f *fileFollower) offer(held []filetree.Late) {
	lacking := slices.DeleteFunc(slices.Clone(held), func(l filetree.Late) bool { return !l.Lacking })
	if !slices.ContainsFunc(lacking, func(l filetree.Late) bool { return !f.offered[l.Name] }) {
		return
	}
	f.stopOffer()
	f.offered = map[string]bool{}
	for _, l := range lacking {
		f.offered[l.Name] = true
	}
	f.Log.Info("returning files that the primary lacks", "files", len(lacking))
	f.stopOffer = routine.Background(context.Background(), func(ctx context.Context) {
		for pause := time.Duration(0); wait.Sleep(ctx, pause); pause = time.Minute {
			err := f.Objects.Return(ctx, f.Root, lacking)
			if err == nil || ctx.Err() != nil {
				return
			}
			f.Log.Warn("cannot return the files that the primary lacks yet", "error", err)
		}
	})
}

// hasFiles reports whether the directory has the journal's state, apart from what a promotion catches up on.
func (f *fileFollower) hasFiles() bool { return !f.compared.IsZero() && len(f.stale) == 0 }

// onTheirWay returns the closed files that take long to arrive here.
func (f *fileFollower) onTheirWay() []string {
	const large = 1 << 20
	late := slices.DeleteFunc(f.Journal.Lacks(f.late), func(l filetree.Late) bool { return l.Open || l.Lacking || l.Size <= large })
	return append(filetree.Names(late), f.downloading...)
}

// readTail finds the changes in a log that the directory lacks.
func (f *fileFollower) readTail(log *commitlog.Contents, end replica.Position) error {
	logged, err := log.FilesAfter(end)
	if err != nil {
		return err
	}
	f.tail, err = f.Journal.ReadTail(logged)
	return err
}

// replay brings the directory to the old primary's last state. It also repairs what another program has done to a small one.
func (f *fileFollower) replay(ctx context.Context, hasLog bool) error {
	const quick = 20 * time.Millisecond
	o := f.owner
	if !hasLog {
		f.tail = filetree.Tail{}
	}
	accident, held := f.Journal.AccidentBegan(o.Lost), filetree.Names(f.Holds(f.late))
	f.tail.TakeBack(f.Journal, accident)
	takenBack := f.Journal.TakeBack(accident)
	f.Spares = func(v *filetree.Version) bool { return slices.Contains(held, v.Name) }
	if err := f.Apply(ctx, slices.Concat(f.stale, f.deferred, takenBack)); err != nil {
		return err
	}
	if f.took < quick {
		if _, err := f.Reconcile(ctx); err != nil {
			return err
		}
	}
	deleted, failed, err := f.Replay(ctx, f.tail)
	late := slices.DeleteFunc(f.tail.Lacks(f.Journal, f.late), func(l filetree.Late) bool { return slices.Contains(held, l.Name) })
	o.DeletedFiles, o.LateFiles = deleted, append([]filetree.Late{}, late...)
	late = slices.DeleteFunc(late, func(l filetree.Late) bool { return l.Lacking }) // an earlier failover has named those
	o.MissingFiles = slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.Missing(), filetree.Describe(late), failed))))
	return err
}
