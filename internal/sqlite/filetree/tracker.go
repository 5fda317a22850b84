package filetree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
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

	Poll time.Duration // replaces the wait for an event, which would stop the simulator's clock; optional
}

// Tracker stores the changes to a primary's files in the bucket, and has their versions ready for the catalog.
// It is safe for concurrent use.
type Tracker struct {
	Config
	root            *os.Root
	listed, started chan struct{}
	storeNow        routine.Signal
	stop            func()

	mu sync.Mutex // is held over reads of directories, but never over a request
	watcher
	isReady  bool
	journal  Journal
	byHash   map[string]Part
	lost     map[string]bool // objects of the journal that the bucket lacks
	clock    int64           // the last stamp
	unsaved  []*Version      // in the journal, but not in the catalog
	expired  []*Version      // the other way round
	failures map[string]error
	feed     *Feed // nil without a standby
	uploads
}

// Start begins with a scan in the background. The caller must call Close.
func Start(c Config) (*Tracker, error) {
	root, err := os.OpenRoot(c.Root)
	if err != nil {
		return nil, err
	}
	t := &Tracker{
		Config: c, root: root, listed: make(chan struct{}), started: make(chan struct{}), storeNow: routine.NewSignal(), watcher: newWatcher(c.Root),
		journal: Journal{}, byHash: map[string]Part{}, lost: map[string]bool{}, failures: map[string]error{}, uploads: newUploads(),
	}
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
	t.upload(ctx)
	jobs.Wait()
}

// retry reports false if ctx ends before step succeeds.
func (t *Tracker) retry(ctx context.Context, step func(context.Context) error) bool {
	for pause := time.Duration(0); wait.Sleep(ctx, pause); pause = time.Second {
		err := step(ctx)
		t.update(func() { t.uploadErr = err })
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
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.journal.Add(rows); err != nil {
		return err
	}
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
	m := &Mirror{Root: t.Root, Objects: t.Objects, Log: t.Log, Journal: Journal{}, IsMember: t.IsMember}
	t.update(func() {
		for name := range t.pending {
			v := t.journal.current(name)
			if v.exists() && !t.Deleted[name] && !t.ignores(name) && isVacant(t.root, name) {
				m.Journal[name] = []*Version{v}
			}
		}
	})
	if len(m.Journal) == 0 {
		return nil
	}
	t.Log.Warn("restoring files that the directory lacks", "files", len(m.Journal))
	if err := m.Apply(ctx, slices.Collect(maps.Keys(m.Journal))); err != nil {
		return err
	}
	t.update(func() {
		for _, name := range m.Missing() { // its version stays, so that a host that has the file keeps it
			delete(t.pending, name)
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
	var size int64
	for name := range t.pending {
		size += layout.FileSize(t.Root + "/" + name)
	}
	if len(t.pending) > importFiles || size > importBytes {
		t.Log.Info("uploading the directory's files", "files", len(t.pending), "bytes", size)
		for _, c := range t.pending {
			c.sequence = 0
		}
		t.background, t.queue = append(t.background, t.queue...), nil
	}
	t.isReady = true
	t.Appeared("")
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
		_, isOpen = t.writing[name]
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
		t.update(func() { t.changed(name) })
	}
}

// Status is the progress of a Tracker.
type Status struct {
	// Noticed counts the changes so far. Every one up to Stored has its version in the journal.
	Noticed, Stored uint64
	Backlog         int   // files of a large first upload, which Stored leaves out
	Err             error // why uploads fail
	Unreplicated    error // names a path that cannot be replicated
	Moved           time.Time
}

// Status covers every file that has been closed. Nothing is stored until the first scan has ended.
func (t *Tracker) Status() (s Status) {
	if !t.hasStarted() {
		s = Status{Noticed: 1, Moved: time.Now()}
		if t.mu.TryLock() { // otherwise it is scanning
			s.Err = t.uploadErr
			t.mu.Unlock()
		}
		return s
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.catchUp()
	s = Status{Noticed: t.noticed, Stored: t.noticed, Err: t.uploadErr, Moved: t.moved}
	for _, c := range t.pending {
		if c.sequence > 0 {
			s.Stored = min(s.Stored, c.sequence-1)
		} else if !c.isLazy {
			s.Backlog++
		}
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
	var awaited []*change
	var targets []uint64
	t.update(func() {
		t.catchUp()
		t.releaseLazy(true, open)
		for _, c := range t.pending {
			if open || !c.isOpen {
				awaited, targets = append(awaited, c), append(targets, c.events)
			}
		}
	})
	return wait.Until(ctx, 2*time.Millisecond, func() bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		for len(awaited) > 0 && (awaited[0].stored >= targets[0] || awaited[0].isOpen && !open) {
			awaited, targets = awaited[1:], targets[1:]
		}
		return len(awaited) == 0
	})
}

// SyncPending makes the small files durable that the bucket does not have yet. t may be nil.
func (t *Tracker) SyncPending() {
	const most, largest = 256, 32 << 20
	if t == nil {
		return
	}
	var names []string
	t.update(func() {
		t.catchUp()
		for name, c := range t.pending {
			if c.sequence > 0 && len(names) < most {
				names = append(names, name)
			}
		}
	})
	for _, name := range names {
		if v, f, _ := t.open(name); f != nil { // the uploader reports a failure
			if v.Size <= largest {
				_ = f.Sync()
			}
			_ = f.Close()
		}
	}
}

// Update is what the catalog lacks of the journal.
type Update struct {
	dbfile.JournalUpdate
	IsPartial bool // a deletion is held back

	added map[*Version]int64
}

// Update holds back each deletion from after through, before which every commit is in the catalog.
// The rows that referred to such a file may still be there.
func (t *Tracker) Update(through time.Time) (u Update) {
	if !t.hasStarted() {
		return u
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	isEarly := func(v *Version) bool {
		return v.Kind == Deleted && v.Changed >= through.UnixNano() && !t.IsMember(v.Name)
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
	t.expired = t.expired[min(len(u.Remove), len(t.expired)):]
}
