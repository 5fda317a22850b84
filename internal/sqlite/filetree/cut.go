package filetree

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

// This file takes a cut: the state of every changed path at one moment.

const (
	// maxRounds bounds how often a cut looks again at paths that have changed while it looked.
	maxRounds = 8
	// A cut reads each file up to smallFile at once, and keeps each larger one open, while a sink has room for that.
	smallFile = 1 << 20
	maxMemory = 32 << 20
	maxPinned = 256
	// largeFile is the size beyond which nothing waits for a change, and the standby gets it from the bucket.
	largeFile = 32 << 20
	// largeBackup is the size beyond which only a stop waits for a backup.
	largeBackup = 8 << 20
	// transientLife is how long a new lock file or an empty database is left out.
	transientLife = 2 * time.Second
	maxLock       = 4096
	// maxFailures is the number of transfers in a row after which a file counts as one that does not hold still.
	maxFailures = 3
)

var errChanged = errors.New("the file is being written")

// readError is a failure to read a local file.
type readError struct{ error }

func (e readError) Unwrap() error { return e.error }

// contents is what a cut has of a regular file. With neither data nor file, a transfer opens it by its name.
type contents struct {
	data []byte
	file *os.File
	info fs.FileInfo

	isOpen      bool // a program had written to it since its last close
	wasUnclosed bool // the primary had not seen the new file's first close
	isForced    bool // by a stop or an audit
	isRemote    bool // the standby gets it from the bucket
	cancel      func()
	transfer    uint64 // its number in the commit log
	sentAt      uint64 // the first record of that
	stored      []Part // in the bucket so far
}

// takeCut looks at the changed paths until none has changed during the last look. Each then has its state of that look's start.
func (s *sink) takeCut() {
	t, found, after := s.tracker, map[string]*item{}, s.cutThrough
	var stamp int64
	var through uint64
	for round, looked := 0, (map[string]change{}); round < maxRounds; round++ {
		isSettled := round > 0
		t.update(func() {
			t.catchUp()
			for name, c := range looked {
				isSettled = isSettled && s.dirty[name].last == c.last
			}
			if !isSettled {
				looked, stamp, through = s.takeDirty(found), t.stamp(), t.events
			}
		})
		if isSettled {
			break
		}
		for name, c := range looked {
			s.free(found[name])
			found[name] = s.capture(name, c)
		}
	}
	t.update(func() {
		var cut []*item
		for _, name := range slices.Sorted(maps.Keys(found)) {
			if it := found[name]; s.admit(it, stamp) {
				it.after, cut = after, append(cut, it)
			}
		}
		s.enqueue(cut)
		s.cutThrough, s.lastCut = through, time.Now()
	})
}

// takeDirty returns the changes that are newer than what a cut has found so far.
func (s *sink) takeDirty(found map[string]*item) map[string]change {
	taken := map[string]change{}
	for name, c := range s.dirty {
		if it := found[name]; it == nil || it.last != c.last {
			taken[name] = *c
		}
	}
	return taken
}

// capture returns an item without a version if there is nothing to do for a path now.
func (s *sink) capture(name string, c change) *item {
	t, it := s.tracker, &item{first: c.first, last: c.last, state: arrived}
	v, info, err := t.describe(name)
	if err == nil && v.isRegular() {
		it.Version, it.info, it.isForced, it.state = v, info, c.isForced, queued
		err = s.read(it, c)
	} else {
		it.Version = v
	}
	switch {
	case errors.Is(err, errChanged), errors.Is(err, fs.ErrNotExist), errors.Is(err, io.EOF):
		it.Version, it.state = &Version{Name: name, Kind: Regular}, failed
	case err != nil: // it holds nothing up
		t.update(func() { t.fail(name, err) })
		it.Version, it.state, it.reach = &Version{Name: name}, arrived, nowhere
	}
	it.Changed = c.at.UnixNano()
	return it
}

// read fixes the contents of a regular file, or leaves it unread.
func (s *sink) read(it *item, c change) error {
	t := s.tracker
	var last *Version
	var isUnfinished bool
	t.update(func() {
		if t.isClosedAfterAll(it.Name) {
			t.changed(it.Name, closed)
		}
		open := t.reviewOpen(it.Name, time.Now())
		last, it.isOpen, it.wasUnclosed = s.latest(it.Name), open != nil, t.unclosed[it.Name]
		isUnfinished, it.reach = open.isUnfinished(), s.reachOf(it.Name, c)
	})
	switch {
	case c.isForced:
		it.wasUnclosed = false
	case !last.exists() && isTransient(it.Version) && (it.isOpen || !c.isAwaited):
		it.state, it.reach = unread, nowhere
		return nil
	case it.isOpen && (isUnfinished || !isRested(last, it.Size)):
		it.state = unread
		return nil
	}
	if it.Size > largeBackup && t.IsBackup(it.Name) {
		it.reach = nowhere
	}
	if it.Size == 0 { // it may be about to become a database, whose locks a close would drop
		it.data = []byte{}
		return s.requireWhole(it, last, bytes.NewReader(nil))
	}
	f, err := t.reopen(it)
	if err != nil {
		return err
	}
	if err := s.requireWhole(it, last, f); err != nil || it.state == unread {
		_ = f.Close()
		return err
	}
	return s.hold(it, f)
}

// isTransient reports whether a new file is likely to be gone or to be a database in a moment. A lock that survives a failover only does harm.
func isTransient(v *Version) bool {
	mayBeDatabase := v.Size == 0 && layout.DatabaseName.MatchString(v.Name)
	return (isLock(v.Name) && v.Size <= maxLock || mayBeDatabase) && time.Since(time.Unix(0, v.ModTime)).Abs() < transientLife
}

func isLock(name string) bool { return strings.HasSuffix(name, ".lock") }

// isRested reports whether an open file may be copied again. Each copy of one that does not only grow costs its whole size.
func isRested(last *Version, size int64) bool {
	const free, slowRate, fastRate = 256 << 10, 1 << 20, 10 << 20 // the last two are per second
	if !last.isRegular() || size <= free || last.isLog() {
		return true
	}
	rest := min(time.Duration(size/(slowRate/1000))*time.Millisecond, logPeriod+time.Duration(size/fastRate)*time.Second)
	return time.Since(time.Unix(0, last.Read)) > rest
}

// requireWhole leaves an open file unread if a program has begun to write it anew.
func (s *sink) requireWhole(it *item, last *Version, f io.ReaderAt) (err error) {
	if it.Edges, err = edgesOf(f, it.Size); err != nil || !it.isOpen || it.isForced {
		return err
	}
	hasGrown := last.isRegular() && it.Size > last.Size && last.isPrefixOf(f, true)
	s.tracker.update(func() {
		if open := s.tracker.writing[it.Name]; open != nil && !open.stays && !hasGrown {
			open.isRewritten, it.state = true, unread
		}
	})
	return nil
}

// hold takes f over, so that a rename or a deletion does not take the contents away.
func (s *sink) hold(it *item, f *os.File) error {
	if it.Size <= smallFile && s.memory.Load() < maxMemory {
		defer func() { _ = f.Close() }()
		data, err := s.tracker.readWhole(it, f)
		it.data = data
		s.memory.Add(int64(len(data)))
		return err
	}
	if s.pinned.Load() >= maxPinned {
		return f.Close()
	}
	it.file = f
	s.pinned.Add(1)
	return nil
}

// free lets go of an item's contents. it may be nil.
func (s *sink) free(it *item) {
	if it == nil {
		return
	}
	if it.file != nil {
		_ = it.file.Close()
		s.pinned.Add(-1)
	}
	s.memory.Add(-int64(len(it.data)))
	it.data, it.file = nil, nil
}

// describe returns what is at a path. A database counts as deleted.
func (t *Tracker) describe(name string) (*Version, fs.FileInfo, error) {
	if t.Exclude.covers(name) {
		return &Version{Name: name, Kind: Excluded}, nil, nil
	}
	v, info, err := look(t.root, name)
	if err == nil && (v.exists() && !isBelowDirectories(t.Root, name) || v.isRegular() && t.IsDatabase(name, info)) {
		v = &Version{Name: name, Kind: Deleted}
	}
	return v, info, err
}

// isBelowDirectories reports whether no link has taken the place of a directory above a path.
func isBelowDirectories(root, name string) bool {
	for dir := parentOf(name); dir != ""; dir = parentOf(dir) {
		if info, err := os.Lstat(path.Join(root, dir)); err != nil || !info.IsDir() {
			return false
		}
	}
	return true
}

// reopen returns errChanged unless an item's path still names its file.
func (t *Tracker) reopen(it *item) (*os.File, error) {
	f, err := t.root.OpenFile(it.Name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil, errChanged
	} else if err != nil {
		return nil, readError{err}
	}
	if info, err := f.Stat(); err != nil || !os.SameFile(it.info, info) {
		_ = f.Close()
		return nil, errChanged
	}
	return f, nil
}

func (t *Tracker) readWhole(it *item, f *os.File) ([]byte, error) {
	data := make([]byte, it.Size)
	if _, err := f.ReadAt(data, 0); err != nil {
		return nil, readError{err}
	}
	return data, t.requireStill(it, f)
}

// requireStill follows a read. It returns errChanged if a program may have overwritten a part of f since the cut,
// or is still writing a new file. A file that only grows holds still.
func (t *Tracker) requireStill(it *item, f *os.File) error {
	_, _ = f.Seek(0, unix.SEEK_DATA) // it waits for a write that is under way, which has no event yet; on XFS, the reads do that
	var wasWritten bool
	t.update(func() {
		t.catchUp()
		wasWritten = t.written[it.Name] > it.last
	})
	info, err := f.Stat() // after the events, so that it shows each write that they include
	if err != nil || info.Size() < it.Size {
		return errChanged
	}
	if wasWritten {
		_, atPath, _ := look(t.root, it.Name)
		wasWritten = atPath != nil && os.SameFile(info, atPath)
	}
	if !wasWritten && info.Size() == it.Size && info.ModTime().UnixNano() == it.ModTime {
		return nil
	}
	if edges, err := edgesOf(f, it.Size); err != nil || edges != it.Edges || info.Size() == it.Size || it.wasUnclosed && !it.isOpen {
		return errChanged
	}
	return nil
}
