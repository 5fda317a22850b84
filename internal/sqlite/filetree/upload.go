package filetree

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// lazyPeriod is the least time between two uploads of a log, or of a file that stays open.
	lazyPeriod = 30 * time.Second
	// lazyRate adds a second to that for so many bytes, because each host then reads the whole file.
	lazyRate = 10 << 20
	// rewritePatience is how long an upload waits for a program to finish overwriting a file.
	rewritePatience = time.Second
	// largeBackup is the size from which commits and their uploads do not wait for a backup.
	largeBackup = 8 << 20
)

var errChanged = errors.New("the file is being written")

// uploads is the part of a Tracker that stores changes. Tracker.mu guards it.
type uploads struct {
	noticed           uint64
	pending           map[string]*change
	queue, background []*change
	running           int
	appends           map[string]int       // in a row
	lazy              map[string]time.Time // logs that have been closed, and since when
	inTransit         map[string]Part      // the objects of versions that are being stored
	uploadErr         error
	moved             time.Time
}

func newUploads() uploads {
	return uploads{noticed: 1, pending: map[string]*change{}, appends: map[string]int{}, lazy: map[string]time.Time{}, inTransit: map[string]Part{}}
}

// change is a path whose version in the journal may be out of date.
type change struct {
	name           string
	at             time.Time // of the last event
	sequence       uint64    // of the first event that is not stored; 0 if the databases' uploads do not wait for it
	later          uint64    // of the first event since the upload began
	events, stored uint64
	isLazy, isOpen bool
	isRunning      bool
}

// changed records an event after which a path is complete.
func (t *Tracker) changed(name string) {
	t.feed.add(name)
	if t.appends[name] < logAppends {
		t.enqueue(name, true)
	} else if t.lazy[name].IsZero() {
		t.lazy[name] = time.Now()
	}
}

func (t *Tracker) enqueue(name string, urgent bool) *change {
	c := t.pending[name]
	isNew := c == nil
	if isNew {
		c = &change{name: name}
		t.pending[name] = c
	}
	c.at, c.isOpen = time.Now(), false
	c.events++
	switch {
	case urgent && c.sequence == 0:
		t.noticed++
		c.sequence, c.later = t.noticed, t.noticed
		t.queue = append(t.queue, c)
	case urgent && c.later == 0:
		t.noticed++
		c.later = t.noticed
	case isNew:
		t.background = append(t.background, c)
	}
	t.storeNow.Send()
	return c
}

// releaseLazy queues the logs and the open files that are due, or all of either sort.
func (t *Tracker) releaseLazy(allClosed, allOpen bool) {
	isDue := func(name string, since time.Time) bool {
		period := lazyPeriod
		if v := t.journal.current(name); v != nil {
			period += time.Duration(v.Size/lazyRate) * time.Second
		}
		return time.Since(since) > period
	}
	for name, since := range t.lazy {
		if allClosed || isDue(name, since) {
			delete(t.lazy, name)
			t.enqueue(name, false).isLazy = true
		}
	}
	for name, file := range t.writing {
		if allOpen || isDue(name, file.since) && t.pending[name] == nil {
			delete(t.writing, name)
			delete(t.unclosed, name)
			c := t.enqueue(name, false)
			c.isLazy, c.isOpen = true, true
		}
	}
}

// upload stores the changes until ctx ends.
func (t *Tracker) upload(ctx context.Context) {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	for released := time.Now(); t.storeNow.Await(ctx, time.Second); {
		t.update(func() {
			if time.Since(released) >= time.Second {
				t.releaseLazy(false, false)
				released = time.Now()
			}
			for c := t.next(); c != nil; c = t.next() {
				began := *c
				c.isRunning, c.later = true, 0
				t.running++
				jobs.Go(func() { t.finish(c, began.events, t.storeOrWait(ctx, began)) })
			}
		})
	}
}

// next leaves some transfers free for the changes that others wait for.
func (t *Tracker) next() *change {
	for {
		from := &t.queue
		if len(t.queue) == 0 && t.running < parallel*3/4 {
			from = &t.background
		}
		if len(*from) == 0 || t.running >= parallel {
			return nil
		}
		c := (*from)[0]
		*from = (*from)[1:]
		if t.pending[c.name] == c && !c.isRunning { // otherwise it was in both queues
			return c
		}
	}
}

// finish follows an attempt to store the first events of a change.
func (t *Tracker) finish(c *change, events uint64, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.storeNow.Send()
	t.running--
	c.isRunning = false
	if t.running == 0 {
		clear(t.inTransit)
	}
	if err == nil {
		c.stored, c.sequence, t.moved = events, c.later, time.Now()
	}
	if !errors.Is(err, errChanged) {
		t.uploadErr = err
	}
	switch {
	case c.stored == c.events:
		delete(t.pending, c.name)
		delete(t.unclosed, c.name)
		t.feed.forget(c.name)
	case c.sequence > 0:
		t.queue = append(t.queue, c)
	default:
		t.background = append(t.background, c)
	}
}

// storeOrWait pauses after a failure. A file that cannot be read holds nothing up.
func (t *Tracker) storeOrWait(ctx context.Context, c change) error {
	wait.Sleep(ctx, t.restOf(c.name))
	err := t.store(ctx, c)
	unreadable, isLocal := errors.AsType[readError](err)
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, errChanged):
		wait.Sleep(ctx, 5*time.Millisecond)
		return errChanged
	case isLocal:
		t.update(func() { t.fail(c.name, unreadable.error) })
		return nil
	case err != nil:
		wait.Sleep(ctx, 500*time.Millisecond)
		return fmt.Errorf("upload %s: %w", c.name, err)
	}
	return nil
}

// restOf returns how long a file that changes all the time must wait, so that it is uploaded once a second.
func (t *Tracker) restOf(name string) (rest time.Duration) {
	const burst = 5
	t.update(func() {
		if all := t.journal[name]; len(all) >= burst && time.Since(time.Unix(0, all[len(all)-burst].Read)) < burst*time.Second {
			rest = min(time.Second-time.Since(time.Unix(0, all[len(all)-1].Read)), time.Second)
		}
	})
	return rest
}

// readError is a failure to read a local file.
type readError struct{ error }

func (e readError) Unwrap() error { return e.error }

// open describes a path, and opens it if it is a regular file. A database counts as deleted.
// Each look is stamped under the lock, so that of the feed's and the uploader's versions, the later state has the later stamp.
func (t *Tracker) open(name string) (v *Version, f *os.File, err error) {
	var stamp int64
	var info fs.FileInfo
	t.update(func() {
		stamp = t.stamp()
		v, info, err = look(t.root, name)
	})
	if t.Exclude.covers(name) {
		return &Version{Name: name, Kind: Excluded, Read: stamp}, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	if v.exists() && !isBelowDirectories(t.Root, name) || v.isRegular() && t.IsDatabase(name, info) {
		v = &Version{Name: name, Kind: Deleted}
	}
	if v.isRegular() {
		if f, err = t.root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0); errors.Is(err, fs.ErrNotExist) {
			return nil, nil, errChanged
		} else if err != nil {
			return nil, nil, err
		}
		var opened fs.FileInfo
		var isUnclosed bool
		t.update(func() {
			t.catchUp()
			stamp, isUnclosed = t.stamp(), t.unclosed[name] || t.writing[name].isNew
			opened, err = f.Stat()
		})
		if err != nil || !os.SameFile(info, opened) {
			_ = f.Close()
			return nil, nil, errChanged
		}
		v = describe(name, opened)
		v.wasUnclosed = isUnclosed
	}
	v.Read = stamp
	return v, f, nil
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

// isTorn reports whether a program may have overwritten a part of f since v described it.
// It follows the read. So is a new file that is still being written. One that was closed and only grows is not.
func (t *Tracker) isTorn(v *Version, f *os.File, extends bool) bool {
	awaitWrite(f)
	var open openFile
	var isOpen, replaces bool
	t.update(func() {
		t.catchUp()
		open, isOpen = t.writing[v.Name]
		replaces = !extends && t.journal.current(v.Name).isRegular()
	})
	info, err := f.Stat() // after the events, so that it shows each write whose close they include
	if err != nil || info.Size() < v.Size {
		return true
	}
	isModified := isOpen || info.Size() > v.Size || info.ModTime().UnixNano() != v.ModTime
	return open.isNew || isModified && (v.wasUnclosed || replaces)
}

// awaitWrite returns when a write to f that is under way has ended. Until then, the file has a part of it and no event.
// This seek takes the inode's lock, which a write holds. On XFS, the reads do that.
func awaitWrite(f *os.File) {
	_, _ = f.Seek(0, unix.SEEK_DATA) // it fails if the file has no data
}

// store uploads what the bucket lacks of a path, and adds its version to the journal.
func (t *Tracker) store(ctx context.Context, c change) error {
	v, f, err := t.open(c.name)
	if err != nil {
		return readError{err}
	}
	var last *Version
	var isLog bool
	t.update(func() { last, isLog = t.journal.current(c.name), t.appends[c.name] >= logAppends })
	var extends bool
	if f != nil {
		defer func() { _ = f.Close() }()
		if t.isLargeBackup(v) {
			t.update(func() { t.stopAwaiting(c.name) })
		}
		isLog = isLog && last.isRegular() && v.Size > last.Size
		extends = last.isRegular() && v.Size >= last.Size && last.isPrefixOf(f, isLog && !c.isOpen)
		if err := cut(v, f, last, extends); err != nil {
			return readError{err}
		}
		if t.isTorn(v, f, extends) && !c.isLazy {
			if time.Since(c.at) < rewritePatience {
				return errChanged
			}
			return nil // its close follows
		}
		if err := t.putParts(ctx, v, f); err != nil {
			return err
		}
		_ = f.Sync() // or a power cut could bring back an earlier state, which would count as newer
	}
	v.Changed = c.at.UnixNano()
	t.update(func() { t.record(v, last, extends) })
	return nil
}

func (t *Tracker) isLargeBackup(v *Version) bool { return v.Size > largeBackup && t.IsBackup(v.Name) }

// stopAwaiting treats a change that is being stored as that of an open file.
func (t *Tracker) stopAwaiting(name string) {
	c := t.pending[name]
	c.sequence, c.isLazy, c.isOpen = 0, true, true
}

// cut fills in the parts of v. If it extends last, the parts at its end are merged so that each is larger than the rest.
func cut(v *Version, f io.ReaderAt, last *Version, extends bool) (err error) {
	var offset int64
	if extends {
		v.Parts, offset = slices.Clone(last.Parts), last.Size
		for n := len(v.Parts) - 1; n >= 0 && v.Parts[n].Size < maxPart && v.Parts[n].Size <= v.Size-offset; n-- {
			v.Parts, offset = v.Parts[:n], offset-v.Parts[n].Size
		}
	}
	for offset < v.Size {
		size := min(v.Size-offset, maxPart)
		p, err := hashPart(io.NewSectionReader(f, offset, size), size)
		if err != nil {
			return err
		}
		v.Parts, offset = append(v.Parts, p), offset+size
	}
	v.Edges, err = edgesOf(f, v.Size)
	return err
}

// putParts gives each part an object. One that the bucket has already is used again.
func (t *Tracker) putParts(ctx context.Context, v *Version, f *os.File) error {
	var offset int64
	for i := range v.Parts {
		p := &v.Parts[i]
		var isLost bool
		t.update(func() {
			if p.Object == "" {
				p.Object = t.byHash[string(p.SHA256)].Object
			}
			isLost, t.inTransit[p.Object] = t.lost[p.Object], *p
		})
		if isNew := p.Object == ""; isNew || isLost {
			if isNew {
				p.Object = rand.Text()
			}
			if err := t.Objects.put(ctx, *p, f, offset); err != nil {
				return err
			}
			t.update(func() {
				t.byHash[string(p.SHA256)], t.inTransit[p.Object], t.moved = *p, *p, time.Now()
				delete(t.lost, p.Object)
			})
		}
		offset += p.Size
	}
	return nil
}

// leadsOutside reports whether v is a link to something that exists outside the directory.
func (t *Tracker) leadsOutside(v *Version) bool {
	if v.Kind != Link {
		return false
	}
	target, err := filepath.EvalSymlinks(filepath.Join(t.Root, v.Name))
	return err == nil && !strings.HasPrefix(target+"/", t.Root+"/")
}

// LeadsOutside reports whether a link does so. What is behind it is not replicated.
func (t *Tracker) LeadsOutside() (leads bool) {
	t.update(func() {
		for name := range t.journal {
			leads = leads || t.leadsOutside(t.journal.current(name))
		}
	})
	return leads
}

// record adds v to the journal, unless it equals the last version.
func (t *Tracker) record(v, last *Version, extends bool) {
	if v.Kind != Directory {
		delete(t.failures, v.Name)
	}
	if !v.exists() && !last.exists() || last.looksLike(v) && last.sameParts(v) {
		return
	}
	if !extends {
		delete(t.appends, v.Name)
	} else if v.Size > last.Size {
		t.appends[v.Name]++
	}
	if t.leadsOutside(v) {
		t.Log.Warn("a symbolic link is replicated, but not what it points to outside the directory", "file", v.Name)
	}
	t.journal[v.Name], t.unsaved = append(t.journal[v.Name], v), append(t.unsaved, v)
}
