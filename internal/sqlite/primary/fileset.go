package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	scanPeriod = 250 * time.Millisecond

	// deleteAfter is how long a database's path must stay empty. A file that appears there sooner
	// is what an application makes of a database that a script has removed.
	deleteAfter = 3 * time.Second

	// A new database is opened once it has rested, or after maxSettle. Opening it writes to it, which
	// would fail a migration's transaction that has read and is about to write.
	settleRest = 500 * time.Millisecond
	maxSettle  = 3 * time.Second
)

// fileSet is the databases of a directory during one epoch of a primary. It finds them,
// and records their progress in the catalog. A nil fileSet is that of a single file.
type fileSet struct {
	monitor         *Monitor // of the catalog
	previous        []replica.Stream
	previousThrough time.Time                  // every earlier commit was in the bucket when the last run ended
	bases           map[string]*localfile.Base // for the first stream of each promoted file
	started         chan error

	inheritance *inheritance // from this host's last epoch, if this one continues its streams
	heir        *inheritance // for the next epoch; set before the monitor stops
	scanNow     routine.Signal

	scanning           chan struct{} // a lock; a wait for a sync.Mutex would stop the simulator's clock
	nested             []string      // the candidates in subdirectories
	strays             map[string]error
	nextScan, nextWalk time.Time
	isLarge            bool      // a search of the whole tree is too slow for each sync
	audited            time.Time // the contents of the other files; only prune uses it

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu       sync.Mutex
	members  map[string]*member
	waiting  map[string]waitingFile
	retired  map[uint64]time.Time // streams
	fault    error                // a database was lost
	wanted   time.Time            // a search of the whole tree must begin after this
	searched time.Time            // when the last one began
	progress
}

// errOpening is the cause of a waitingFile that has met no obstacle.
var errOpening = errors.New("it is being opened")

// waitingFile is a database that cannot be replicated yet.
type waitingFile struct {
	since time.Time
	cause error
}

func newFileSet(m *Monitor) *fileSet {
	if m.p.Directory == nil || m.p.isMember() {
		return nil
	}
	return &fileSet{
		monitor: m, started: make(chan error, 1), scanning: make(chan struct{}, 1), scanNow: routine.NewSignal(), progress: progress{began: time.Now()},
		members: map[string]*member{}, waiting: map[string]waitingFile{}, retired: map[uint64]time.Time{},
	}
}

func (s *fileSet) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// list returns the members by name.
func (s *fileSet) list() (members []*member) {
	if s != nil {
		s.update(func() { members = slices.Collect(maps.Values(s.members)) })
	}
	slices.SortFunc(members, func(a, b *member) int { return strings.Compare(a.name, b.name) })
	return members
}

func (s *fileSet) run(ctx context.Context) {
	if s == nil {
		return
	}
	entries, err := s.monitor.p.DB.Catalog()
	s.update(func() { s.saved, s.fault = entries, err })
	s.inherit(ctx, entries)
	if err == nil {
		s.scan(ctx, scanFirst)
	}
	s.update(func() {
		for _, e := range entries {
			cause := s.waiting[e.Name].cause
			if errors.Is(cause, dbfile.ErrLocked) && s.monitor.p.startsBesideWriter() {
				continue // each later scan tries again
			}
			err = cmp.Or(err, cause)
		}
	})
	s.started <- err
	var jobs sync.WaitGroup
	jobs.Go(func() {
		for s.scanNow.Await(ctx, scanPeriod) {
			s.scan(ctx, scanRoutine)
		}
	})
	jobs.Go(func() { s.keepRecording(ctx) })
	jobs.Wait()
	for _, f := range s.list() {
		jobs.Go(func() { s.heir.take(f) })
	}
	jobs.Wait()
}

// awaitStart returns once the databases are open, so that the application cannot lock holdfast out.
func (s *fileSet) awaitStart() error {
	if s == nil {
		return nil
	}
	return <-s.started
}

type scanKind int

const (
	scanFirst scanKind = iota
	scanRoutine
	scanLast // after the application has ended
)

// scan lets go of the databases that were deleted, and starts to replicate the new ones.
func (s *fileSet) scan(ctx context.Context, kind scanKind) {
	s.scanning <- struct{}{}
	defer func() { <-s.scanning }()
	began, root := time.Now(), s.monitor.p.Home
	s.checkMembers(kind)
	thorough := kind != scanRoutine
	s.update(func() { thorough = thorough || !s.searched.After(s.wanted) })
	if !thorough && began.Before(s.nextScan) {
		return
	}
	names, isComplete := s.candidates(kind, thorough)
	if isComplete {
		defer s.update(func() { s.searched = began })
	}
	known := map[string]dbfile.Entry{}
	var before map[string]waitingFile
	s.update(func() {
		for _, e := range s.saved {
			known[e.Name], names = e, append(names, e.Name)
		}
		before = maps.Clone(s.waiting)
		names = slices.AppendSeq(names, maps.Keys(before))
	})
	var starts sync.WaitGroup
	var seen []os.FileInfo
	members, waiting := s.list(), map[string]waitingFile{}
	names = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(names))), func(name string) bool { return s.strays[name] != nil })
	for _, name := range slices.Concat(names, slices.Sorted(maps.Keys(s.strays))) { // a stray may be another name of a database
		info, found, err := s.examine(name, members)
		switch stray, isListed := s.strays[name], known[name].Name != ""; {
		case isListed && errors.Is(stray, layout.ErrOtherName): // 1.1 could adopt such a file, and the catalog needs it
		case !isListed && (stray != nil || !layout.MayBeMember(name)) && s.monitor.p.tree.Excludes(name):
			continue
		case stray != nil:
			found, err = found || errors.Is(stray, layout.ErrUnlisted), stray
		case !isListed && !layout.NamesDatabase(name): // a stray whose journal is gone is a plain file again
			continue
		}
		if !found && (known[name].Name == "" || info == nil) || slices.ContainsFunc(seen, func(other os.FileInfo) bool { return os.SameFile(info, other) }) {
			continue
		}
		if seen = append(seen, info); len(members)+len(seen) > layout.MaxMembers {
			err = fmt.Errorf("a directory can have %d databases", layout.MaxMembers)
		}
		if err != nil && before[name].cause == nil && !errors.Is(err, dbfile.ErrIncomplete) {
			s.monitor.p.Log.Warn("cannot replicate a database", "file", name, "error", err)
		}
		file := waitingFile{cmp.Or(before[name].since, began), cmp.Or(err, before[name].cause, errOpening)}
		settling := kind == scanRoutine && known[name].Name == "" && began.Sub(file.since) < maxSettle && writtenLately(filepath.Join(root, name))
		s.update(func() { s.waiting[name], waiting[name] = file, file })
		if err == nil && !settling {
			s.monitor.p.classifier.claim(name)
			s.monitor.p.tree.Review(name)
			starts.Go(func() { s.adopt(ctx, name, known[name], kind) })
		}
	}
	s.nextScan = time.Now().Add(min(10*time.Since(began), 5*time.Second)) // later than the next tick only among thousands of files
	starts.Wait()
	s.update(func() {
		maps.DeleteFunc(s.waiting, func(name string, _ waitingFile) bool { return waiting[name].cause == nil })
	})
	s.releaseNames()
}

// candidates returns the names that may be new databases, and whether those are all. In a large tree, it relies on
// the names that have appeared. A search for what is behind links then takes a thousandth of the time.
func (s *fileSet) candidates(kind scanKind, thorough bool) (names []string, isComplete bool) {
	const quickSearch = 20 * time.Millisecond
	p, began := s.monitor.p, time.Now()
	if kind == scanFirst && !p.tree.AwaitStart(treePatience) && len(s.saved) > 0 && !p.Force { // the application does not wait for the search
		return nil, false
	}
	isWatched := p.tree.CatchUp()
	hints := p.classifier.takeHints()
	reliesOnHints := s.isLarge && isWatched && !hints[""] && len(s.strays) == 0
	if reliesOnHints && (thorough || began.Before(s.nextWalk)) {
		names = slices.Concat(slices.Collect(maps.Keys(hints)), p.classifier.plainNames())
		if !slices.ContainsFunc(names, func(name string) bool {
			return !layout.MayBeMember(name) && layout.Exists(filepath.Join(p.Home, name+"-wal"))
		}) {
			return slices.DeleteFunc(names, func(name string) bool { return !layout.MayBeMember(name) }), true
		}
		thorough = true
	}
	isComplete = thorough || hints[""] || began.After(s.nextWalk)
	if isComplete {
		s.nested, s.strays = layout.SearchTree(p.Home)
		took, share := time.Since(began), time.Duration(50)
		s.isLarge = took > quickSearch
		if s.isLarge && isWatched && len(s.strays) == 0 {
			share = 1000
		}
		s.nextWalk = time.Now().Add(share * took)
	}
	return slices.Concat(layout.Candidates(p.Home, false), s.nested), isComplete
}

// releaseNames lets plain files have the names of the databases that are gone.
func (s *fileSet) releaseNames() {
	p, inUse := s.monitor.p, map[string]bool{}
	s.update(func() {
		for _, e := range s.saved {
			inUse[e.Name] = true
		}
		for _, name := range slices.Concat(slices.Collect(maps.Keys(s.members)), slices.Collect(maps.Keys(s.waiting))) {
			inUse[name] = true
		}
	})
	for _, name := range p.classifier.release(inUse) {
		p.tree.Review(name)
	}
}

// awaitSearch returns once every database that exists now has a member, and every closed file is in the journal.
func (s *fileSet) awaitSearch(ctx context.Context) error {
	if s == nil {
		return nil
	}
	began := time.Now()
	s.update(func() { s.wanted = routine.Later(s.wanted, began) })
	s.scanNow.Send()
	if err := s.monitor.p.tree.Flush(ctx, false); err != nil {
		return err
	}
	return wait.Until(ctx, syncPoll, func() (complete bool) {
		s.update(func() {
			complete = s.searched.After(began) && len(s.waiting) == 0 && s.fault == nil && s.misplaced == nil
		})
		return complete
	})
}

func writtenLately(path string) bool {
	return slices.ContainsFunc([]string{"", "-wal", "-journal"}, func(suffix string) bool {
		info, err := os.Stat(path + suffix)
		return err == nil && time.Since(info.ModTime()).Abs() < settleRest
	})
}

// examine reports whether name is a database that has no member. It returns no info for a member's file, or for none.
func (s *fileSet) examine(name string, members []*member) (info os.FileInfo, found bool, err error) {
	path := filepath.Join(s.monitor.p.Home, name)
	// Opening a member's file, under any name, would drop this process's locks on it.
	if info, err = os.Stat(path); err != nil || !info.Mode().IsRegular() || slices.ContainsFunc(members, func(f *member) bool { return f.name == name || f.DB.Is(info) }) {
		return nil, false, nil //nolint:nilerr // it was deleted since the listing
	}
	if found, err = dbfile.Sniff(path); !found && err == nil && info.Size() > 0 && layout.Exists(path+"-wal") {
		return info, true, fmt.Errorf("it has a WAL, but is %w or is encrypted", dbfile.ErrNotDatabase)
	}
	if found && layout.IsRegular(path) && s.monitor.p.classifier.isPlain(name, info) {
		return nil, false, nil
	}
	return info, found || errors.Is(err, fs.ErrPermission) && layout.DatabaseName.MatchString(name), err
}

func (s *fileSet) adopt(ctx context.Context, name string, known dbfile.Entry, kind scanKind) {
	f, err := s.startMember(ctx, name, known)
	var file waitingFile
	s.update(func() {
		file = s.waiting[name]
		if err != nil {
			s.waiting[name] = waitingFile{file.since, err}
			return
		}
		if kind != scanFirst && known.Name == "" {
			f.through = file.since.Add(-scanPeriod) // it did not exist before
		}
		s.members[name] = f
		delete(s.waiting, name)
	})
	if err != nil && file.cause.Error() != err.Error() {
		s.monitor.p.Log.Warn("cannot replicate a database", "file", name, "error", err)
	}
}

// checkMembers tells a database that the application has deleted from one that was lost.
func (s *fileSet) checkMembers(kind scanKind) {
	var missing, replaced []*member
	var fault error
	var failed bool // then no missing file counts as deleted
	s.update(func() { failed = s.fault != nil })
	members := s.list()
	for _, f := range members {
		_, err := f.DB.WAL()
		present := layout.Exists(f.Path)
		s.update(func() {
			if !errors.Is(err, dbfile.ErrReplaced) && !f.suspended {
				f.lost = time.Time{}
			} else {
				f.lost = cmp.Or(f.lost, time.Now())
				if present {
					replaced = append(replaced, f)
				} else {
					missing = append(missing, f)
				}
			}
		})
	}
	for _, f := range replaced {
		if err := s.checkReplacement(f, members, kind == scanLast); err != nil {
			fault = err
			if f.suspended {
				s.update(func() { s.fault, failed = cmp.Or(s.fault, err), true })
			}
		}
	}
	for _, f := range missing {
		_, err := f.DB.WAL()
		if len(missing) == len(members) { // no application deletes all that it has
			fault = err
		} else if name := s.reopenedAs(f); name != "" {
			fault = fmt.Errorf("%s was renamed to %s and opened without its WAL, so it counts as %w", f.Path, name, dbfile.ErrReplaced)
			s.update(func() { s.fault = fault })
		} else if fault == nil && !failed && (kind == scanLast || time.Since(f.lost) > deleteAfter) {
			f.halt()
			if f.DB.Shared() {
				s.update(func() { s.fault, failed = err, true })
			} else {
				s.drop(f)
				f.Log.Warn("database was deleted, and the standbys delete it too; `holdfast sqlite restore --to-time` brings it back")
			}
		}
	}
	s.update(func() { s.misplaced = fault })
}

// checkReplacement lets a copy of another database of the directory, as VACUUM INTO makes it, replace a
// file that nothing has open. Any other file at a member's path means that the database was lost.
func (s *fileSet) checkReplacement(f *member, members []*member, final bool) error {
	_, lost := f.DB.WAL()
	lost = cmp.Or(lost, fmt.Errorf("%s was %w", f.Path, dbfile.ErrReplaced))
	info, err := os.Lstat(f.Path)
	if err != nil || !info.Mode().IsRegular() || slices.ContainsFunc(members, func(m *member) bool { return m.DB.Is(info) }) {
		return lost
	}
	marker, err := dbfile.CheckpointedMarker(f.Path)
	unfinished := err != nil || info.Size() == 0 || layout.Exists(f.Path+"-journal")
	copied := slices.ContainsFunc(members, func(m *member) bool {
		_, err := m.DB.WAL()
		return err == nil && m != f && marker.Database == m.current.Load().Epoch.Database
	})
	if unfinished && (final || time.Since(info.ModTime()).Abs() > deleteAfter) || !unfinished && !copied || s.inPlace() != nil {
		return lost
	}
	f.halt() // Litestream has the file open too
	s.update(func() { f.suspended = true })
	if f.DB.Shared() {
		return lost
	}
	if !unfinished {
		f.Log.Info("database was replaced by a copy of another one, which the standbys now get")
		s.drop(f)
	}
	return nil
}

// reopenedAs returns the new name of a member's file, if a program has opened it there. That program
// misses the commits in the WAL under the old name, and its own cannot be replicated.
func (s *fileSet) reopenedAs(f *member) string {
	root := s.monitor.p.Home
	for _, name := range slices.Concat(layout.Candidates(root, false), s.nested) {
		path := filepath.Join(root, name)
		if info, err := os.Lstat(path); err == nil && name != f.name && f.DB.Is(info) && layout.Exists(path+"-wal") {
			return name
		}
	}
	return ""
}

// drop unlists a member first, so that no check takes the removal of its files for a fault. The caller holds s.scanning.
func (s *fileSet) drop(f *member) {
	s.retire(f.current.Load().Epoch.Number)
	s.update(func() { delete(s.members, f.name) })
	f.DB.Release()
	_ = f.Dir.Destroy()
}

func (s *fileSet) retire(stream uint64) { s.update(func() { s.retired[stream] = time.Now() }) }

// prune deletes the streams that were replaced before cutoff.
func (s *fileSet) prune(ctx context.Context, cutoff time.Time) error {
	if s == nil {
		return nil
	}
	var retired map[uint64]time.Time
	s.update(func() {
		for _, e := range s.saved { // its successor has no snapshot yet
			if _, ok := s.retired[e.Stream]; ok {
				s.retired[e.Stream] = time.Now().Add(prunePeriod)
			}
		}
		retired = maps.Clone(s.retired)
	})
	for stream, at := range retired {
		if at.Add(prunePeriod).Before(cutoff) {
			if err := s.monitor.p.Replica.DeleteStream(ctx, s.monitor.Epoch.Number, stream); err != nil {
				return err
			}
			s.update(func() { delete(s.retired, stream) })
		}
	}
	return s.pruneFiles(ctx, cutoff)
}

// unreplicable names a database that waiting alone does not make a member, or is nil.
func (s *fileSet) unreplicable() (err error) {
	s.update(func() {
		for _, name := range slices.Sorted(maps.Keys(s.waiting)) {
			cause := s.waiting[name].cause
			isTransient := slices.ContainsFunc([]error{errOpening, dbfile.ErrIncomplete, dbfile.ErrLocked, fs.ErrNotExist}, func(e error) bool { return errors.Is(cause, e) })
			if !isTransient {
				err = fmt.Errorf("the database %s is not replicated: %w", name, cause)
				return
			}
		}
	})
	return err
}

// inPlace fails if a database was lost.
func (s *fileSet) inPlace() (err error) {
	if s != nil {
		s.update(func() { err = cmp.Or(s.fault, s.misplaced) })
	}
	return err
}

// check returns the worst fault of any database.
func (s *fileSet) check() error {
	worst := s.inPlace()
	for _, f := range s.list() {
		var lost error
		if !f.Dir.InPlace() {
			lost = fmt.Errorf("%s %w", f.Dir.Path(""), statedir.ErrLost)
		}
		if err := cmp.Or(lost, layout.MayWrite(f.Path)); faultOf(err) > faultOf(worst) {
			worst = err
		}
	}
	return worst
}

// finish marks the end of every database. It fails if one cannot be replicated.
func (s *fileSet) finish(ctx context.Context, patience time.Duration) (err error) {
	if s == nil {
		return nil
	}
	s.scan(ctx, scanLast)
	err = s.flushFiles(ctx, patience)
	for _, f := range s.list() {
		err = joinMarkErrors(err, f.finish())
	}
	s.update(func() {
		for name, file := range s.waiting {
			err = joinMarkErrors(err, fmt.Errorf("%s is not replicated: %w", name, file.cause))
		}
	})
	return cmp.Or(s.inPlace(), err)
}

// salvage uploads the last commits of the intact databases after another one was lost.
// The catalog keeps that one at its last upload, so the directory's lag does not fall.
func (s *fileSet) salvage(ctx context.Context, patience time.Duration) error {
	if s == nil {
		return nil
	}
	s.scan(ctx, scanLast)
	intact := slices.DeleteFunc(s.list(), func(f *member) bool {
		f.checkOverwritten()
		_, err := f.DB.WAL()
		return err != nil
	})
	for _, f := range intact {
		_ = f.finish() // without the mark, its commits are uploaded all the same
	}
	for began := time.Now(); wait.Sleep(ctx, 10*time.Millisecond); {
		if s.uploaded(intact, began) {
			return nil
		}
		if _, moved := s.monitor.replicatedThrough(); time.Since(routine.Later(began, moved)) > patience {
			break
		}
	}
	return fmt.Errorf("the upload of the intact databases made no progress for %s", patience)
}

// uploaded reports whether the catalog in the bucket names every commit that members made before a time.
func (s *fileSet) uploaded(members []*member, before time.Time) (done bool) {
	for _, f := range members {
		if through, _ := f.current.Load().replicatedThrough(); !through.After(before) {
			return false
		}
	}
	var catalog time.Time
	s.monitor.update(func() { catalog = s.monitor.tracker.through })
	s.update(func() {
		entries, _, _ := s.survey(time.Now())
		done = slices.Equal(entries, s.saved) && !s.savedAt.IsZero() && catalog.After(s.savedAt)
	})
	return done
}

// audit fails if a file of any stream is missing or damaged.
func (s *fileSet) audit(ctx context.Context) error {
	var all errgroup.Group
	all.SetLimit(parallelReads)
	for _, f := range s.list() {
		all.Go(func() error {
			if err := f.current.Load().auditAll(ctx); err != nil {
				return fmt.Errorf("%s: %w", f.name, err)
			}
			return nil
		})
	}
	return all.Wait()
}

// verifiedEarlier returns the files of a stream that the last run has read back.
func (s *fileSet) verifiedEarlier(e dbfile.Entry) []replica.Verified {
	for _, stream := range s.previous {
		if stream.Number == e.Stream {
			return stream.Verified
		}
	}
	return nil
}
