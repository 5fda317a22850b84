package filetree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// If a start finds more than this to upload, the databases' uploads do not wait for it.
const (
	importFiles = 1000
	importBytes = 64 << 20
)

// Config describes a primary's directory.
type Config struct {
	Root    string
	Objects Objects
	Exclude Exclusions
	Log     *slog.Logger
	Catalog *dbfile.DB

	// IsMember reports whether a name is that of a replicated database. It must not wait.
	IsMember func(name string) bool
	// IsDatabase reports whether a regular file is one, or is about to be. Such a file is never opened here.
	IsDatabase func(name string, info fs.FileInfo) bool
	// IsBackup reports whether no row can refer to a file. If that is large, nothing but a stop waits for it.
	IsBackup func(name string) bool
	// Appeared is called for each new path, and with "" if some may have been missed. It must not wait.
	Appeared func(name string)

	// Force makes the directory the newest state. Otherwise a file that it lacks is restored, unless Deleted has its name.
	Force   bool
	Deleted map[string]bool
	// Lost is when the last primary lost a database, or zero. The files that were deleted along with it are restored.
	Lost time.Time
	// Stale says that a database was older than the bucket's. The older files that came with it are replaced too.
	Stale bool
	// Late are the files that a promotion has lacked. If it is nil, the catalog names them.
	Late []Late

	Poll time.Duration // replaces the wait for an event, which would stop the simulator's clock; optional
}

// Tracker stores the changes to a primary's files in the bucket, and has their versions ready for the catalog.
// It is safe for concurrent use.
type Tracker struct {
	Config
	root            *os.Root
	listed, started chan struct{}
	grown           routine.Signal // a file that is being written has a whole part
	stop            func()

	mu sync.Mutex // is held over reads of directories, but never over a request
	watcher
	isReady   bool
	journal   Journal
	byHash    map[string]Part
	lost      map[string]bool // objects of the journal that the bucket lacks
	clock     int64           // the last stamp
	unsaved   []*Version      // in the journal, but not in the catalog
	expired   []*Version      // the other way round
	failures  map[string]error
	lacking   map[string]Late   // the files that only a former primary has, and whose paths have not changed since
	savedLate map[string]string // the catalog's rows
	uploader  *uploader
	uploads   *sink // to the uploader
	feed      *Feed // nil without a standby
}

// Start begins with a scan in the background. The caller must call Close.
func Start(c Config) (*Tracker, error) {
	root, err := os.OpenRoot(c.Root)
	if err != nil {
		return nil, err
	}
	t := &Tracker{
		Config: c, root: root, listed: make(chan struct{}), started: make(chan struct{}), grown: routine.NewSignal(), watcher: newWatcher(c.Root),
		journal: Journal{}, byHash: map[string]Part{}, lost: map[string]bool{}, failures: map[string]error{},
		lacking: map[string]Late{}, savedLate: map[string]string{},
	}
	t.uploader = &uploader{tracker: t, slots: make(chan struct{}, largeParts), inTransit: map[string]Part{}, early: map[string][]Part{}}
	t.uploads = newSink(t, t.uploader, bucketPace)
	if t.gap != nil {
		t.Log.Warn("files are found only by scans, so commits cannot wait for them", "reason", t.gap)
	}
	t.stop = routine.Background(context.Background(), t.run)
	return t, nil
}

// Close ends all work. It may be called again, and t may be nil.
func (t *Tracker) Close() {
	if t == nil {
		return
	}
	t.stop()
	t.update(func() {
		go unix.Close(t.inotify) //nolint:errcheck // it takes many milliseconds, and nothing depends on it
		t.inotify, t.feed = -1, nil
	})
	_ = t.root.Close()
}

func (t *Tracker) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
}

func (t *Tracker) run(ctx context.Context) {
	began := time.Now()
	if !t.retry(ctx, t.loadJournal) {
		return
	}
	t.update(t.catchUp)
	took := time.Since(began)
	close(t.listed)
	if !t.retry(ctx, t.restoreMissing) || t.Force && !t.retry(ctx, t.Audit) {
		return
	}
	t.update(t.becomeReady)
	close(t.started)
	var jobs sync.WaitGroup
	jobs.Go(func() { t.watch(ctx) })
	jobs.Go(func() { t.keepScanning(ctx, took) })
	jobs.Go(func() { t.uploader.sendEarly(ctx) })
	jobs.Go(func() { t.awaitReturns(ctx) })
	_ = t.uploads.run(ctx) // its target never fails
	jobs.Wait()
}

// retry reports false if ctx ends before step succeeds.
func (t *Tracker) retry(ctx context.Context, step func(context.Context) error) bool {
	for pause := time.Duration(0); wait.Sleep(ctx, pause); pause = time.Second {
		err := step(ctx)
		t.update(func() { t.uploader.err = err })
		if err == nil {
			return true
		}
	}
	return false
}

func (t *Tracker) loadJournal(context.Context) error {
	rows, err := t.Catalog.Journal()
	if err != nil {
		return err
	}
	lateRows, err := t.Catalog.Late()
	if err != nil {
		return err
	}
	late, err := DecodeLate(lateRows)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.journal.Add(rows); err != nil {
		return err
	}
	for _, row := range lateRows {
		t.savedLate[row.Name] = string(row.Version)
	}
	if t.Late != nil { // the promotion has weighed the catalog's against the commit log
		late = t.Late
	}
	t.findLacking(late)
	for name, all := range t.journal {
		for _, v := range all {
			t.clock = max(t.clock, v.ID, v.Read)
			t.index(v)
		}
		if t.journal.current(name).exists() {
			t.children[parentOf(name)] = append(t.children[parentOf(name)], name)
		}
	}
	t.unlisted = []string{""}
	return nil
}

// index lets later versions use the objects of v.
func (t *Tracker) index(v *Version) {
	if v.Kind != Regular {
		return
	}
	for _, p := range v.Parts {
		t.byHash[string(p.SHA256)] = p
	}
}

// restoreMissing brings back what has vanished while no primary was watching here. A lost volume must not empty the other hosts.
func (t *Tracker) restoreMissing(ctx context.Context) error {
	if t.Force {
		return nil
	}
	m := &Mirror{Root: t.Root, Objects: t.Objects, Log: t.Log, IsMember: t.IsMember, root: t.root}
	var changed []string
	t.update(func() { m.Journal, changed = maps.Clone(t.journal), slices.Collect(maps.Keys(t.uploads.dirty)) })
	takenBack := m.Journal.TakeBack(m.Journal.AccidentBegan(t.Lost))
	slices.Sort(takenBack)
	names := slices.DeleteFunc(slices.Concat(changed, takenBack), func(name string) bool {
		if t.Deleted[name] || t.ignores(name) {
			return true
		}
		_, wasTakenBack := slices.BinarySearch(takenBack, name)
		isMissing := m.Journal.Has(name) && isVacant(t.root, name)
		isOutdated := (t.Stale || wasTakenBack) && m.isOutdated(name)
		return !isMissing && !isOutdated
	})
	if len(names) == 0 {
		return nil
	}
	t.Log.Warn("restoring files that the directory lacks or has in an earlier state", "files", len(names), "example", names[0])
	if err := m.Apply(ctx, names); err != nil {
		return err
	}
	t.update(func() {
		for _, name := range m.Missing() { // its version stays, so that a host that has the file keeps it
			delete(t.uploads.dirty, name)
			t.fail(name, errors.New("this host and the bucket lack it: copy it here, or create and delete it"))
		}
	})
	return nil
}

// isVacant reports whether a path is free, and only directories are above it.
func isVacant(root *os.Root, name string) bool {
	for dir := parentOf(name); dir != ""; dir = parentOf(dir) {
		if info, err := root.Lstat(dir); err == nil && !info.IsDir() {
			return false
		}
	}
	_, err := root.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}

func (t *Tracker) becomeReady() {
	t.catchUp()
	s := t.uploads
	var size int64
	var found []string
	for name := range s.dirty {
		if !t.journal.Has(name) && t.writing[name] == nil {
			size, found = size+layout.FileSize(t.Root+"/"+name), append(found, name)
		}
	}
	if len(found) > importFiles || size > importBytes {
		t.Log.Info("uploading the directory's files", "files", len(found), "bytes", size)
		slices.Sort(found)
		s.backlog = append(s.backlog, found...)
		for _, name := range found {
			delete(s.dirty, name)
		}
	}
	t.isReady = true
	t.Appeared("")
}

// forget drops what is known of a path's writes once both sinks have dealt with them.
func (t *Tracker) forget(name string) {
	if !t.uploads.lacks(name, math.MaxUint64) && (t.feed == nil || !t.feed.sink.lacks(name, math.MaxUint64)) {
		delete(t.written, name)
		delete(t.unclosed, name)
	}
}

// AwaitStart returns once the missing files are back, or after patience if the scan takes longer than that.
// It reports whether the scan has ended.
func (t *Tracker) AwaitStart(patience time.Duration) (listed bool) {
	select {
	case <-t.listed:
		patience *= 25
	case <-time.After(patience):
		return false
	}
	select {
	case <-t.started:
	case <-time.After(patience):
	}
	return true
}

// CatchUp reports whether Appeared has been called for every path that is new since the first scan.
func (t *Tracker) CatchUp() (complete bool) {
	if t.hasStarted() {
		t.update(func() {
			t.catchUp()
			complete = t.gap == nil
		})
	}
	return complete
}

func (t *Tracker) hasStarted() bool {
	select {
	case <-t.started:
		return true
	default:
		return false
	}
}

// ignores reports whether a path is excluded, or belongs to a replicated database.
func (t *Tracker) ignores(name string) bool {
	return t.Exclude.covers(name) || t.IsMember(layout.DatabaseOf(name))
}

// NameOf returns the name of an absolute path, if a file there is replicated. t may be nil.
func (t *Tracker) NameOf(path string) (name string, replicated bool) {
	if t == nil {
		return "", false
	}
	name, inside := strings.CutPrefix(path, t.Root+"/")
	return name, inside && !t.ignores(name)
}

// Excludes reports whether a path is left out on purpose.
func (t *Tracker) Excludes(name string) bool { return t.Exclude.covers(name) }

// fail records why a path is not replicated.
func (t *Tracker) fail(name string, err error) {
	if t.failures[name] == nil {
		t.Log.Warn("cannot replicate a file", "file", name, "error", err)
	}
	t.failures[name] = err
}

// stamp returns the time, in an order that also holds across hosts and corrections of the clock.
func (t *Tracker) stamp() int64 {
	t.clock = max(t.clock+1, time.Now().UnixNano())
	return t.clock
}

// Gap says why a file may be closed unnoticed, or is nil. t may be nil.
func (t *Tracker) Gap() (err error) {
	if t != nil {
		t.update(func() { err = t.gap })
	}
	return err
}

// IsBeingWritten reports whether a file has changed since its last close.
func (t *Tracker) IsBeingWritten(name string) (isOpen bool) {
	t.update(func() {
		t.catchUp()
		isOpen = t.writing[name] != nil
	})
	return isOpen
}

// Changes returns a number that rises with each file that is closed, other than a log. t may be nil.
func (t *Tracker) Changes() uint64 {
	if t == nil {
		return 0
	}
	return t.Status().Noticed
}

// Review has a path examined again, because it has become a database or has ceased to be one.
func (t *Tracker) Review(name string) {
	if t.hasStarted() {
		t.update(func() { t.changed(name, altered) })
	}
}

// Status is the progress of a Tracker.
type Status struct {
	// Noticed counts the changes so far. Every one up to Stored has its version in the journal, or is overdue.
	Noticed, Stored uint64
	Backlog         int   // files of a large first upload, which Stored leaves out
	IsLate          bool  // a file is on its way
	Err             error // why uploads fail
	Unreplicated    error // names a path that cannot be replicated
	Moved           time.Time
	Worked          time.Time // when Err was last nil
}

// Status covers every file that has been closed. Nothing is stored until the first scan has ended.
func (t *Tracker) Status() (s Status) {
	if !t.hasStarted() {
		s = Status{Noticed: 1, Moved: time.Now()}
		if t.mu.TryLock() { // otherwise it is scanning
			s.Err = t.uploader.err
			t.mu.Unlock()
		}
		return s
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.catchUp()
	u := t.uploads
	s = Status{Noticed: u.noticed + 1, Stored: min(u.noticed, u.concluded) + 1, Err: t.uploader.err, Moved: t.uploader.moved, Worked: t.uploader.worked, Backlog: len(u.backlog)}
	for _, it := range u.queue {
		if it.first == 0 {
			s.Backlog++
		}
		s.IsLate = s.IsLate || it.state == queued || it.state == moving
	}
	if len(t.failures) > 0 {
		name := slices.Min(slices.Collect(maps.Keys(t.failures)))
		s.Unreplicated = fmt.Errorf("%s is not replicated (%w); --exclude leaves it out", name, t.failures[name])
	}
	return s
}

// Flush returns once every file that has been closed has its version in the journal. With open, that includes the others.
func (t *Tracker) Flush(ctx context.Context, open bool) error {
	select {
	case <-t.started:
	case <-ctx.Done():
		return ctx.Err()
	}
	if t.Gap() != nil {
		t.rescan(ctx)
	}
	s := t.uploads
	var through uint64
	t.update(func() {
		t.catchUp()
		t.events++
		through = t.events
		for name, c := range s.dirty {
			if open || t.writing[name] == nil {
				c.isAwaited, c.isForced, s.noticed = true, open, through
			}
		}
		s.hurry()
	})
	return wait.Until(ctx, 2*time.Millisecond, func() bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		if s.noticed > s.cutThrough {
			s.hurry()
		}
		return s.cutThrough >= min(through, s.noticed) && len(s.backlog) == 0 && !slices.ContainsFunc(s.queue, func(it *item) bool {
			isBackup := it.reach == nowhere && it.first > 0 && it.state != unread
			isExcused := it.isOpen || it.reach == deletions || isBackup || it.isDelayed && !it.exists()
			return it.first <= through && (open && it.state != unread || !open && !isExcused)
		})
	})
}

// SyncPending makes the small files durable that the bucket does not have yet. t may be nil.
func (t *Tracker) SyncPending() {
	const most = 256
	if t == nil {
		return
	}
	var names []string
	t.update(func() {
		t.catchUp()
		names = slices.AppendSeq(slices.Collect(maps.Keys(t.uploads.dirty)), maps.Keys(t.uploads.under))
	})
	for _, name := range names[:min(len(names), most)] {
		if layout.FileSize(t.Root+"/"+name) <= largeFile {
			t.syncFile(name)
		}
	}
}

// syncFile leaves a failure to the file's transfer.
func (t *Tracker) syncFile(name string) {
	v, info, err := t.describe(name)
	if err != nil || !v.isRegular() || v.Size == 0 {
		return
	}
	if f, err := t.reopen(&item{Version: v, contents: contents{info: info}}); err == nil {
		_ = f.Sync()
		_ = f.Close()
	}
}

// Update is what the catalog lacks of the journal.
type Update struct {
	dbfile.JournalUpdate
	IsPartial bool // a deletion is held back

	added map[*Version]int64
	late  map[string]string
}

// Update holds back the deletion of each file that was there at through, before which every commit is in the catalog.
// The rows that refer to it may still be there.
func (t *Tracker) Update(through time.Time) (u Update) {
	if !t.hasStarted() {
		return u
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	isEarly := func(v *Version) bool {
		if v.Kind != Deleted || v.Changed < through.UnixNano() || v.wasRenamed || t.IsMember(v.Name) {
			return false
		}
		all := t.journal[v.Name]
		i := slices.Index(all, v)
		return i > 0 && (all[i-1].ID > 0 || all[i-1].Changed < through.UnixNano())
	}
	last := -1 // a deletion that a later version follows takes the earlier ones along, which may be of files below it
	for i, v := range t.unsaved {
		if isEarly(v) && t.journal.current(v.Name) != v {
			last = i
		}
	}
	u.added = map[*Version]int64{}
	for i, v := range t.unsaved {
		if i > last && isEarly(v) {
			u.IsPartial = true
			continue
		}
		row := v.encode()
		row.ID = t.stamp()
		u.Add, u.added[v] = append(u.Add, row), row.ID
	}
	for _, v := range t.expired {
		u.Remove = append(u.Remove, v.ID)
	}
	t.catchUp()
	u.late = t.lateRows()
	for name, row := range u.late {
		if t.savedLate[name] != row {
			u.AddLate = append(u.AddLate, dbfile.JournalRow{Name: name, Version: []byte(row)})
		}
	}
	for name := range t.savedLate {
		if u.late[name] == "" {
			u.RemoveLate = append(u.RemoveLate, name)
		}
	}
	return u
}

// Saved records that the catalog has an update.
func (t *Tracker) Saved(u Update) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unsaved = slices.DeleteFunc(t.unsaved, func(v *Version) bool {
		v.ID = cmp.Or(u.added[v], v.ID)
		return v.ID > 0
	})
	if u.late != nil {
		t.savedLate = u.late
	}
	t.expired = t.expired[min(len(u.Remove), len(t.expired)):]
}
