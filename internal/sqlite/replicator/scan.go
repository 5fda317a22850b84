package replicator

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
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// scanPeriod is the time between two scans while a database comes or goes.
	scanPeriod = 100 * time.Millisecond
	// searchPause is the least time between two searches of a watched tree.
	searchPause = 5 * time.Second
	// deleteAfter is how long a database's path must stay empty. A file that appears there sooner
	// is what an application makes of a database that a script has removed.
	deleteAfter = 3 * time.Second
	// A new database is opened once it has rested, or after maxSettle. Opening it writes to it, which
	// would fail a migration's transaction that has read and is about to write.
	settleRest = 500 * time.Millisecond
	maxSettle  = 3 * time.Second
)

var (
	// errOpening is the cause of a waitingFile that has met no obstacle.
	errOpening = errors.New("it is being opened")
	errTooMany = fmt.Errorf("a directory can have %d databases: delete some, or move them to a directory with a holdfast of its own", layout.MaxMembers)
)

// waitingFile is a database that is no member yet.
type waitingFile struct {
	since     time.Time
	cause     error
	isOpening bool // an attempt is under way
}

// isStuck reports whether waiting alone does not make it a member.
func (f waitingFile) isStuck() bool {
	transient := []error{errOpening, dbfile.ErrIncomplete, dbfile.ErrLocked, fs.ErrNotExist}
	return !slices.ContainsFunc(transient, func(e error) bool { return errors.Is(f.cause, e) })
}

// search is what the scans remember.
type search struct {
	strays  map[string]error // files that look like databases, and are out of reach
	unsure  []string         // files that have a journal or are empty, and may become databases without another event
	next    time.Time        // when the whole tree is due
	isLarge bool             // that is too slow for each sync
}

type scanKind int

const (
	scanFirst scanKind = iota
	scanRoutine
	scanLast // after the application has ended
)

func (d *directory) waitingFiles() (all map[string]waitingFile) {
	d.update(func() { all = maps.Clone(d.waiting) })
	return all
}

// keepScanning is woken by each new name that may be a database, and by each member that has gone.
func (d *directory) keepScanning(ctx context.Context) {
	for pause := time.Duration(0); d.scanNow.Await(ctx, pause); {
		began := time.Now()
		pause = d.scan(ctx, scanRoutine)
		if d.set.urgent.Load() == 0 {
			wait.Sleep(ctx, min(max(10*time.Since(began), samplePeriod/2), time.Second))
		}
	}
}

// scan lets go of the databases that were deleted, and starts to replicate the new ones. Only a routine scan
// returns before those are open. It returns when the next one is due.
func (d *directory) scan(ctx context.Context, kind scanKind) (pause time.Duration) {
	d.scanning.Lock()
	defer d.scanning.Unlock()
	if kind == scanLast {
		d.opening.Wait()
	}
	began := time.Now()
	isSettled := d.checkMembers(kind)
	thorough := kind != scanRoutine
	d.update(func() { thorough = thorough || !d.searched.After(d.wanted) })
	names, isComplete := d.candidates(kind, thorough)
	ready := d.sort(names, kind, began)
	if isComplete {
		d.update(func() { d.searched = began })
	}
	d.opening.Go(func() {
		routine.Each(parallelOpens, ready, func(name string) { d.adopt(ctx, name, kind) })
	})
	if kind != scanRoutine {
		d.opening.Wait()
	}
	d.forgetRenames()
	d.releaseNames()
	d.recordSoon()
	if !isSettled || len(d.waitingFiles()) > 0 || len(d.search.unsure) > 0 {
		return scanPeriod
	}
	return time.Until(d.search.next)
}

// candidates returns the names that may be new databases, and whether those are all. In a watched tree, it relies on
// the names that have appeared. A search for what is behind links or excluded then takes a thousandth of the time.
func (d *directory) candidates(kind scanKind, thorough bool) (names []string, isComplete bool) {
	const quickSearch = 20 * time.Millisecond
	h, s := d.set.Host, &d.search
	if kind != scanRoutine {
		names = layout.Adopted(h.Home)
	}
	if kind == scanFirst && !d.tree.AwaitStart(treePatience) && len(d.catalog.entries()) > 0 && !h.Force { // the application does not wait for the search
		return names, false
	}
	isWatched := d.tree.CatchUp()
	hints := d.classifier.takeHints()
	hasAllHints := isWatched && !hints[""] && len(s.strays) == 0
	names = slices.Concat(names, slices.Collect(maps.Keys(hints)), s.unsure)
	isSearchDue := hints[""] || !time.Now().Before(s.next)
	switch {
	case thorough && s.isLarge && hasAllHints:
		return slices.Concat(names, d.classifier.plainNames()), true
	case !thorough && !isSearchDue:
		return names, false
	}
	began := time.Now()
	found, strays := layout.SearchTree(h.Home)
	took := time.Since(began)
	s.strays, s.isLarge, s.next = strays, took > quickSearch, time.Now().Add(max(searchPause, 1000*took))
	if !isWatched || len(strays) > 0 {
		s.next = time.Now().Add(max(scanPeriod, 50*took))
	}
	return slices.Concat(names, found), true
}

// sort finds the databases among the candidates, the entries and the waiting files. It records those
// that are no members as waiting, and returns the ones that are to be opened now.
func (d *directory) sort(candidates []string, kind scanKind, now time.Time) (ready []string) {
	var before map[string]waitingFile
	var members []*member
	d.update(func() { before, members = maps.Clone(d.waiting), d.members })
	room, seen := layout.MaxMembers-len(members), []os.FileInfo{}
	d.search.unsure = nil
	for _, name := range d.inOrder(candidates, before, members) {
		if before[name].isOpening { // its file may be open
			room--
			continue
		}
		info, isDatabase, err := d.examine(name, members)
		isRepeated := info != nil && slices.ContainsFunc(seen, func(other os.FileInfo) bool { return os.SameFile(info, other) })
		if !isDatabase || isRepeated {
			d.update(func() { delete(d.waiting, name) })
			continue
		}
		seen = append(seen, info)
		isKnown := d.isKnown(name) // its file may be sealed, so no limit keeps it out
		room--
		if room < 0 && !isKnown {
			err = errTooMany
		}
		last := before[name]
		if err != nil && !errors.Is(err, dbfile.ErrIncomplete) && (last.cause == nil || last.cause.Error() != err.Error()) {
			d.set.Host.Log.Warn("cannot replicate a database", "file", name, "error", err)
			d.set.Primary.Changed()
		}
		file := waitingFile{since: cmp.Or(last.since, now), cause: cmp.Or(err, last.cause, errOpening)}
		isSettling := kind == scanRoutine && !isKnown && now.Sub(file.since) < maxSettle && WrittenLately(filepath.Join(d.set.Host.Home, name))
		file.isOpening = err == nil && !isSettling
		d.update(func() { d.waiting[name] = file })
		if file.isOpening {
			d.classifier.claim(name)
			d.tree.Review(name)
			ready = append(ready, name)
		}
	}
	return ready
}

// inOrder returns the names that have no member. The earlier ones have the better claim to a file with two names, and to the last place.
func (d *directory) inOrder(candidates []string, waiting map[string]waitingFile, members []*member) (names []string) {
	var listed []string
	for _, e := range d.catalog.entries() {
		listed = append(listed, e.Name)
	}
	longest := slices.SortedFunc(maps.Keys(waiting), func(a, b string) int { return cmp.Or(waiting[a].since.Compare(waiting[b].since), cmp.Compare(a, b)) })
	slices.Sort(candidates)
	isTaken := map[string]bool{"": true}
	for _, name := range slices.Concat(listed, longest, candidates, slices.Sorted(maps.Keys(d.search.strays))) {
		if _, found := findMember(members, name); !found && !isTaken[name] {
			names, isTaken[name] = append(names, name), true
		}
	}
	return names
}

// isKnown reports whether a name has been that of a member, in either role.
func (d *directory) isKnown(name string) bool {
	return d.catalog.entry(name).Name != "" || d.set.Host.Directory.IsManaged(name)
}

// examine reports whether name is a database that has no member, and what keeps it from becoming one.
// It opens no file that this process has open, which would drop the locks on that.
func (d *directory) examine(name string, members []*member) (info os.FileInfo, isDatabase bool, obstacle error) {
	path, stray := filepath.Join(d.set.Host.Home, name), d.search.strays[name]
	isListed := d.catalog.entry(name).Name != ""
	if !isListed && (stray != nil || !layout.NamesDatabase(name)) && d.tree.Excludes(name) {
		return nil, false, nil
	}
	if errors.Is(stray, layout.ErrUnlisted) {
		return nil, true, stray
	}
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		d.classifier.forget(name)
		return nil, false, nil //nolint:nilerr // it was deleted since the listing
	}
	if i := slices.IndexFunc(members, func(m *member) bool { return m.replicator.db.Is(info) }); i >= 0 {
		members[i].replicator.stream.Load().stir() // its directory may have been moved
		return nil, false, nil
	}
	isDatabase, err = d.classifier.sniff(name, info)
	switch {
	case stray != nil:
		return info, isDatabase, stray
	case isListed, isDatabase && d.isKnown(name):
		return info, true, err
	case isDatabase && layout.IsRegular(path) && !d.classifier.isDatabase(name, info):
	case isDatabase, errors.Is(err, fs.ErrPermission) && layout.DatabaseName.MatchString(name):
		return info, true, err
	case err == nil && info.Size() > 0 && layout.NamesDatabase(name) && fileops.MayExist(path+"-wal"):
		return info, true, fmt.Errorf("it has a WAL, but is %w or is encrypted", dbfile.ErrNotDatabase)
	}
	isGrowing := info.Size() == 0 && layout.DatabaseName.MatchString(name) || !isDatabase && WrittenLately(path)
	if layout.MayBeMember(name) && (isGrowing || fileops.MayExist(path+"-wal") || fileops.MayExist(path+"-journal")) {
		d.search.unsure = append(d.search.unsure, name)
	}
	return info, false, nil
}

func (d *directory) adopt(ctx context.Context, name string, kind scanKind) {
	m, err := d.openMember(ctx, name)
	isNew := kind != scanFirst && d.catalog.entry(name).Name == ""
	var file waitingFile
	d.update(func() {
		file = d.waiting[name]
		if err != nil {
			d.waiting[name] = waitingFile{since: file.since, cause: err}
			return
		}
		if isNew {
			m.through, m.isNew = file.since.Add(-time.Second), true // it did not exist before
		}
		i, _ := findMember(d.members, name)
		d.members = slices.Insert(slices.Clone(d.members), i, m)
		delete(d.waiting, name)
	})
	d.set.noteActivity()
	if err != nil && file.cause.Error() != err.Error() && ctx.Err() == nil {
		d.set.Host.Log.Warn("cannot replicate a database", "file", name, "error", err)
	}
}

// releaseNames lets plain files have the names of the databases that are gone.
func (d *directory) releaseNames() {
	var waiting map[string]waitingFile
	var members []*member
	d.update(func() { waiting, members = maps.Clone(d.waiting), d.members })
	isInUse := func(name string) bool {
		_, found := findMember(members, name)
		return found || waiting[name].cause != nil || d.catalog.entry(name).Name != ""
	}
	for _, name := range d.classifier.release(isInUse) {
		d.tree.Review(name)
	}
}

// awaitSearch returns once every database that exists now has a member, and withFiles every closed file is in the journal. d may be nil.
func (d *directory) awaitSearch(ctx context.Context, withFiles bool) error {
	if d == nil {
		return nil
	}
	began := time.Now()
	d.update(func() { d.wanted = timemath.Later(d.wanted, began) })
	d.scanNow.Send()
	if withFiles {
		if err := d.tree.Flush(ctx, false); err != nil {
			return err
		}
	}
	var searched time.Time // the start of the first search after this call; a database that is found later is newer
	return wait.Until(ctx, syncPoll, func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		if !d.searched.After(began) {
			d.scanNow.Send()
			return false
		}
		searched = cmp.Or(searched, d.searched)
		for _, file := range d.waiting {
			if !file.since.After(searched) {
				return false
			}
		}
		return d.fault == nil && d.misplaced == nil
	})
}

// WrittenLately reports whether a database or one of its journals has just changed.
func WrittenLately(path string) bool {
	return slices.ContainsFunc([]string{"", "-wal", "-journal"}, func(suffix string) bool {
		info, err := os.Stat(path + suffix)
		return err == nil && time.Since(info.ModTime()).Abs() < settleRest
	})
}

// Unreplicable names a database of a directory that waiting alone does not make a member, or is nil.
func (s *Set) Unreplicable() error {
	waiting := s.directory.waitingFiles()
	for _, name := range slices.Sorted(maps.Keys(waiting)) {
		if waiting[name].isStuck() {
			return fmt.Errorf("the database %s is not replicated: %w", name, waiting[name].cause)
		}
	}
	return nil
}
