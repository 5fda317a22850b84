package replicator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// treePatience is how long the application's start waits for the scan of a large directory.
const treePatience = 200 * time.Millisecond

// directory is the members of a set whose root is a catalog, and its other files. A nil directory is that of a single file.
type directory struct {
	set     *Set
	catalog catalog
	// These two are nil until startTree.
	classifier *classifier
	tree       *filetree.Tracker

	entry   Entry // of the current epoch; changes only while the set is halted
	scanNow routine.Signal
	opening sync.WaitGroup // the databases that are becoming members

	scanning routine.Lock // guards search, and the end of a member
	search   search

	numbering   routine.Lock
	next, limit uint64    // the stream numbers that are reserved in the catalog
	audited     time.Time // the contents of the other files; only Prune uses it

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu        sync.Mutex
	members   []*member // sorted by name; it is replaced, and never changed
	waiting   map[string]waitingFile
	renamed   map[string]string    // the new names of dropped databases, until the catalog has those
	retired   map[uint64]time.Time // the streams of this epoch that have ended
	fault     error                // a database was lost
	misplaced error                // a database is not at its path, and may come back
	wanted    time.Time            // a search of the whole tree must begin after this
	searched  time.Time            // when the last one began
}

// member is one database of a directory.
type member struct {
	replicator *Replicator

	// directory.mu guards these.
	through time.Time // every earlier commit is in one of its streams in this epoch
	isNew   bool      // it has appeared during this epoch

	// directory.scanning guards these.
	lost      time.Time // since when its file has not been in place
	suspended bool      // its replication has ended, because another file is at its path
}

func newDirectory(s *Set) *directory {
	return &directory{
		set: s, catalog: catalog{recordNow: routine.NewSignal()}, scanNow: routine.NewSignal(),
		scanning: routine.NewLock(), numbering: routine.NewLock(), waiting: map[string]waitingFile{}, renamed: map[string]string{},
	}
}

func (d *directory) update(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
}

// list returns the members by name. The caller must not change the result.
func (d *directory) list() (members []*member) {
	if d != nil {
		d.update(func() { members = d.members })
	}
	return members
}

func findMember(members []*member, name string) (int, bool) {
	return slices.BinarySearchFunc(members, name, func(m *member, name string) int { return strings.Compare(m.replicator.name, name) })
}

func (d *directory) named(name string) *member {
	members := d.list()
	if i, found := findMember(members, name); found {
		return members[i]
	}
	return nil
}

func (d *directory) startTree(database string) error {
	if d.tree != nil {
		return nil
	}
	h := d.set.Host
	entries, err := d.set.root.db.Catalog()
	if err != nil {
		return fmt.Errorf("read the catalog: %w", err)
	}
	d.catalog.saved = entries
	d.classifier = newClassifier(h.Home, database, entries, d.scanNow)
	d.tree, err = filetree.Start(filetree.Config{
		Root: h.Home, Objects: h.Objects(), Exclude: h.Exclude, Log: h.Log, Catalog: d.set.root.db,
		IsMember: d.classifier.isClaimed, IsDatabase: d.classifier.isDatabase, IsBackup: d.classifier.isBackup, Appeared: d.classifier.appeared,
		Force: h.Force, Deleted: h.DeletedFiles, Lost: h.Lost, Late: h.LateFiles, Stale: h.FoundStale.Swap(false), Poll: h.FilePoll,
	})
	h.DeletedFiles, h.Lost, h.LateFiles = nil, time.Time{}, nil
	return err
}

// enter forgets the progress of the last epoch.
func (d *directory) enter(e Entry) {
	if d == nil {
		return
	}
	d.catalog.reset()
	d.update(func() {
		d.entry = e
		d.retired = map[uint64]time.Time{}
		for _, m := range d.members {
			m.through, m.isNew = time.Time{}, false
		}
	})
}

// run sends one result to opened, when each database of the catalog has a stream in this epoch or a reason why not.
func (d *directory) run(ctx context.Context, opened chan<- error) {
	d.scanning.Lock()
	routine.Each(parallelOpens, d.list(), func(m *member) { d.moveOn(ctx, m) })
	d.scanning.Unlock()
	d.scan(ctx, scanFirst)
	var err error
	for name, file := range d.waitingFiles() {
		isExcused := errors.Is(file.cause, dbfile.ErrLocked) && d.set.startsBesideWriter() // each later scan tries again
		if d.catalog.entry(name).Name != "" && !isExcused {
			err = cmp.Or(err, file.cause)
		}
	}
	opened <- err
	defer d.opening.Wait()
	defer routine.Background(ctx, d.keepRecording)()
	d.keepScanning(ctx)
}

// moveOn gives a member of the last epoch its stream in this one. Its file stays open, or the application's last connection would delete the WAL.
func (d *directory) moveOn(ctx context.Context, m *member) {
	if m.suspended {
		return
	}
	r := m.replicator
	defer r.start()
	err := r.exclusively(func() error {
		old, entry := r.stream.Load(), d.catalog.entry(r.name)
		isListed := d.entry.Continues && entry.Epoch == d.entry.Epoch.Parent.Epoch && entry.Stream == old.id.Number
		isWhole := !old.state().count.Closed
		if !r.leave(isListed && isWhole) {
			return d.replaceStream(r)
		}
		next, err := d.nextStream(r)
		if err != nil {
			return err
		}
		base := replica.Base{Position: replica.Position{Epoch: entry.Epoch, TXID: entry.TXID}, Stream: entry.Stream}
		if !next.continueFrom(ctx, base, d.entry.Last) {
			return d.replaceStream(r)
		}
		r.switchTo(next)
		return r.launch()
	})
	if err != nil { // its supervisor tries again
		r.file.Log.Warn("cannot replicate a database", "error", err)
	}
}

// openMember opens a database, and starts its Litestream.
func (d *directory) openMember(ctx context.Context, name string) (_ *member, err error) {
	if d.set.Host.Exclude.Match(name) {
		d.set.Host.Log.Warn("--exclude does not apply to a database: to leave it out, move it out of the directory", "file", name)
	}
	files, entry := d.set.Host.Directory, d.catalog.entry(name)
	path := files.MemberFile(name).Path
	switch info, err := os.Lstat(path); {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, errors.New("it must be a regular file")
	case entry.Name == "" && dbfile.HasDeletedWAL(path):
		return nil, errors.New("its -wal file was deleted while in use: restart the application")
	}
	file, err := files.OpenMember(name, d.entry.Epoch.Number)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			file.Dir.Close()
		}
	}()
	if err := file.CarryOut(ctx, plan.Request{Event: plan.Lead}); err != nil {
		return nil, err
	}
	r, err := openReplicator(ctx, d.set, name, file)
	if err != nil {
		return nil, err
	}
	r.replace = func() error { return d.replaceStream(r) }
	m := &member{replicator: r}
	if err := r.exclusively(func() error { return d.beginStream(m, entry) }); err != nil {
		r.halt()
		r.unwatch()
		r.db.Close()
		return nil, err
	}
	r.start()
	return m, nil
}

// beginStream resumes the stream of a database's entry, builds on the base of a promoted file, or uploads a snapshot.
func (d *directory) beginStream(m *member, entry dbfile.Entry) error {
	r, epoch := m.replicator, d.entry.Epoch
	id := localfile.StreamOf(epoch.Database, r.name, entry.Stream)
	if entry.Epoch == epoch.Number && (r.pin.hold(id, entry.TXID, func() {}) || r.postpone()) {
		if r.state == postponed { // the catalog keeps its entry, and goes on with the other databases
			m.through = d.entry.Last.Through
		}
		resumed := r.newStream(id, epoch.Number)
		resumed.resumeAfter(entry.TXID, d.verifiedEarlier(entry), d.entry.wasLocked())
		r.switchTo(resumed)
		return r.launch()
	}
	if err := r.prepareWrites(); err != nil {
		return err
	}
	next, err := d.nextStream(r)
	if err != nil {
		return err
	}
	if err := r.pin.markStart(next.id); err != nil {
		return err
	}
	next.buildOn(d.takeBase(r.name))
	r.switchTo(next)
	return r.launch()
}

// takeBase returns a promoted file's base once, because a later file of that name has none.
func (d *directory) takeBase(name string) (b *localfile.Base) {
	d.update(func() {
		b = d.entry.Bases[name]
		delete(d.entry.Bases, name)
	})
	return b
}

// verifiedEarlier returns the files of a stream that the last run has read back.
func (d *directory) verifiedEarlier(e dbfile.Entry) []replica.Verified {
	for _, s := range d.entry.Last.Streams {
		if s.Number == e.Stream {
			return s.Verified
		}
	}
	return nil
}

// replaceStream begins with a snapshot. The catalog names the old stream until that is in the bucket. The caller holds r.busy.
func (d *directory) replaceStream(r *Replicator) error {
	if err := r.inPlace(); err != nil {
		return err
	}
	if err := r.prepareWrites(); err != nil {
		return err
	}
	old := r.stream.Load()
	next, err := d.nextStream(r)
	if err != nil {
		return err
	}
	r.leave(false)
	if err := r.pin.markStart(next.id); err != nil {
		return err
	}
	r.switchTo(next)
	d.retire(old)
	return r.launch()
}

// nextStream reserves a number for each database that waits, because each commit to the catalog costs a flush.
func (d *directory) nextStream(r *Replicator) (*stream, error) {
	d.numbering.Lock()
	defer d.numbering.Unlock()
	if d.next == d.limit {
		count := 1
		d.update(func() { count = max(count, len(d.waiting)) })
		last, err := d.set.root.db.ReserveStreams(count)
		if err != nil {
			return nil, fmt.Errorf("reserve a stream in the catalog: %w", err)
		}
		d.next, d.limit = last-uint64(count), last
	}
	d.next++
	return r.newStream(localfile.StreamOf(d.entry.Epoch.Database, r.name, d.next), d.entry.Epoch.Number), nil
}

func (d *directory) retire(s *stream) {
	if s.epoch == d.entry.Epoch.Number {
		d.update(func() { d.retired[s.id.Number] = time.Now() })
	}
}

// suspend ends a member's replication, and leaves its file open.
func (m *member) suspend() {
	m.replicator.halt()
	m.replicator.closeLitestream()
}

// drop unlists a member first, so that no check takes the removal of its files for a fault. The caller holds d.scanning.
func (d *directory) drop(m *member) {
	r := m.replicator
	d.retire(r.stream.Load())
	d.update(func() {
		d.members = slices.DeleteFunc(slices.Clone(d.members), func(other *member) bool { return other == m })
	})
	r.unwatch()
	r.db.Release()
	d.classifier.disown(r.name)
	_ = d.set.Host.Directory.Forget(r.name, r.file)
}

// close follows Litestream's end, and reports whether the bucket has every other file.
func (d *directory) close() (filesStored bool) {
	if d.tree != nil {
		filesStored = d.tree.Status().Unreplicated == nil && !d.tree.LeadsOutside()
	}
	d.tree.Close()
	routine.Each(parallelOpens, d.list(), func(m *member) {
		m.replicator.unwatch()
		m.replicator.close()
		m.replicator.file.Dir.Close()
	})
	return filesStored
}

// inPlace fails if a database was lost.
func (d *directory) inPlace() (err error) {
	if d != nil {
		d.update(func() { err = cmp.Or(d.fault, d.misplaced) })
	}
	return err
}

// flushFiles uploads every other file, also those that are open. It gives up after patience without progress.
func (d *directory) flushFiles(ctx context.Context, patience time.Duration) error {
	began := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer routine.Background(ctx, func(ctx context.Context) {
		_ = wait.Until(ctx, samplePeriod, func() bool { return time.Since(timemath.Later(began, d.tree.Status().Moved)) > patience }) // either way, the wait is over
		cancel()
	})()
	if err := d.tree.Flush(ctx, true); err != nil {
		return fmt.Errorf("the upload of files made no progress for %s: %w", patience, cmp.Or(d.tree.Status().Err, err))
	}
	return nil
}

// Tree returns the tracker of a directory's other files, or nil.
func (s *Set) Tree() *filetree.Tracker {
	if s.directory == nil {
		return nil
	}
	return s.directory.tree
}

// IsBackupWrite reports whether a program writes the first page of a backup in a directory, for which no standby is needed.
func (s *Set) IsBackupWrite(name string, page []byte) bool {
	return s.directory.classifier.isBackupWrite(name, page, s.Connections())
}

// Adopt has a file of a directory replicated as a database whatever its name, because the application commits to it.
func (s *Set) Adopt(name string) { s.directory.classifier.noteCommit(name) }

// Prune applies the retention to a directory's ended streams and to its other files. Now and then it compares those with the bucket.
func (s *Set) Prune(ctx context.Context, cutoff time.Time) error {
	const contentsAudit, margin = 6 * time.Hour, 10 * time.Minute
	d, h := s.directory, s.Host
	if d == nil {
		return nil
	}
	var retired map[uint64]time.Time
	saved := d.catalog.entries()
	d.update(func() {
		for _, e := range saved { // its successor has no snapshot yet
			if _, ok := d.retired[e.Stream]; ok {
				d.retired[e.Stream] = time.Now().Add(margin)
			}
		}
		retired = maps.Clone(d.retired)
	})
	for number, at := range retired {
		if at.Add(margin).Before(cutoff) {
			if err := h.Replica.DeleteStream(ctx, d.entry.Epoch.Number, number); err != nil {
				return fmt.Errorf("delete stream %d: %w", number, err)
			}
			d.update(func() { delete(d.retired, number) })
		}
	}
	if time.Since(d.audited) > min(contentsAudit, h.Retention) {
		if err := d.tree.Audit(ctx); err != nil {
			return err
		}
		d.audited = time.Now()
	}
	return d.tree.Prune(ctx, cutoff.Add(-min(replica.CoarseStep, h.Retention)))
}
