package filetree

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	watchedEvents = unix.IN_CREATE | unix.IN_MODIFY | unix.IN_CLOSE_WRITE | unix.IN_ATTRIB | unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_MOVED_TO |
		unix.IN_ONLYDIR | unix.IN_DONT_FOLLOW | unix.IN_EXCL_UNLINK

	// eventPause keeps each write to a WAL or a log from waking the watcher.
	eventPause = time.Millisecond
	// rescanPeriod is the least time between two scans for changes without an event, as through mmap or another hard link.
	rescanPeriod = time.Minute
)

// watcher is the part of a Tracker that learns of changes. The kernel queues an event before the call that causes it
// returns, so after catchUp it knows of every file that has been closed. Tracker.mu guards it.
type watcher struct {
	inotify  int // -1 if there is none
	buffer   []byte
	dirs     map[int32]string // by watch
	watches  map[string]int32
	children map[string][]string // the paths that may exist in each directory
	unlisted []string            // directories with changes that are not known yet
	gap      error               // why a directory has no watch

	events  uint64 // the number of the last one
	writing map[string]*openFile
	written map[string]uint64 // the last write to each path that a sink has yet to deal with
	// unclosed are the new files for which no close has been seen. One that is being written has no whole state yet.
	unclosed map[string]bool
}

// event is what has happened to a path.
type event int

const (
	altered  event = iota // it has gone, or has other attributes
	placed                // something has come to it
	written               // a program has written to it, and still has it open
	closed                // that program has closed it
	reviewed              // a sink is to look at it again
)

func newWatcher(root string) watcher {
	w := watcher{
		buffer: make([]byte, 64<<10), dirs: map[int32]string{}, watches: map[string]int32{},
		children: map[string][]string{}, writing: map[string]*openFile{}, written: map[string]uint64{}, unclosed: map[string]bool{},
	}
	var err error
	if w.inotify, err = unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC); err != nil {
		w.inotify, w.gap = -1, fmt.Errorf("holdfast cannot watch the directory's files (%w): raise the sysctl fs.inotify.max_user_instances, and restart holdfast", err)
	} else if reportsClosesLate(w.inotify, root) {
		w.gap = errors.New("the directory's file system does not report a closed file at once: move the directory to a local disk")
	}
	return w
}

// reportsClosesLate tests that an event is queued before its call returns, which inotify does not promise.
// It leaves no watch and no event. A directory that it cannot watch is left to Tracker.list.
func reportsClosesLate(inotify int, dir string) bool {
	watch, err := unix.InotifyAddWatch(inotify, dir, unix.IN_CLOSE)
	if err != nil {
		return false
	}
	events := make([]byte, 4096)
	defer func() {
		_, _ = unix.InotifyRmWatch(inotify, uint32(watch))
		_, _ = unix.Read(inotify, events)
	}()
	for range 100 { // a child that is just starting may share the descriptor
		if f, err := os.Open(dir); err == nil {
			_ = f.Close()
		}
		if n, _ := unix.Read(inotify, events); n > 0 {
			return false
		}
	}
	return true
}

func parentOf(name string) string {
	dir, _ := path.Split(name)
	return dir[:max(len(dir)-1, 0)]
}

// watch follows the events until ctx ends.
func (t *Tracker) watch(ctx context.Context) {
	const limit = 5000                           // milliseconds
	stop, _ := unix.Eventfd(0, unix.EFD_CLOEXEC) // without it, the wait ends at its limit
	stopped := os.NewFile(uintptr(stop), "eventfd")
	defer stopped.Close()
	defer context.AfterFunc(ctx, func() { _, _ = stopped.Write(binary.NativeEndian.AppendUint64(nil, 1)) })()
	for wait.Sleep(ctx, max(eventPause, t.Poll)) {
		if t.Poll == 0 {
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(t.inotify), Events: unix.POLLIN}, {Fd: int32(stop), Events: unix.POLLIN}}, limit) // after an interruption there is nothing to read
		}
		t.update(t.catchUp)
	}
}

// catchUp learns of every change so far.
func (t *Tracker) catchUp() {
	for t.readEvents(); len(t.unlisted) > 0; t.readEvents() {
		last := len(t.unlisted) - 1
		dir := t.unlisted[last]
		t.unlisted = t.unlisted[:last]
		subdirectories := t.list(dir)
		t.unlisted = append(t.unlisted, subdirectories...)
	}
}

// rescan compares every path with the journal. Commits do not wait for it.
func (t *Tracker) rescan(ctx context.Context) {
	for dirs := []string{""}; len(dirs) > 0 && ctx.Err() == nil; {
		t.update(func() {
			t.catchUp()
			dirs = append(dirs[1:], t.list(dirs[0])...)
		})
	}
}

// keepScanning takes a small share of the time, and a larger one while it stands in for a watch.
func (t *Tracker) keepScanning(ctx context.Context, took time.Duration) {
	for last := time.Now(); pulse.Sleep(ctx, time.Second); {
		pause := max(rescanPeriod, 500*took)
		if t.Gap() != nil {
			pause = 10 * took
		}
		if time.Since(last) < pause {
			continue
		}
		began := time.Now()
		t.rescan(ctx)
		last, took = time.Now(), time.Since(began)
	}
}

func (t *Tracker) readEvents() {
	for {
		n, err := unix.Read(t.inotify, t.buffer)
		if err != nil {
			return
		}
		for rest := t.buffer[:n]; len(rest) >= unix.SizeofInotifyEvent; {
			end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(rest[12:]))
			base := string(bytes.TrimRight(rest[unix.SizeofInotifyEvent:end], "\x00"))
			t.handle(int32(binary.NativeEndian.Uint32(rest)), binary.NativeEndian.Uint32(rest[4:]), base)
			rest = rest[end:]
		}
		if n < len(t.buffer)-unix.SizeofInotifyEvent-unix.NAME_MAX-1 { // another event would have fitted
			return
		}
	}
}

func (t *Tracker) handle(watch int32, mask uint32, base string) {
	if mask&unix.IN_Q_OVERFLOW != 0 {
		clear(t.writing)
		t.unlisted = append(t.unlisted, "")
		t.Appeared("")
		return
	}
	dir, watched := t.dirs[watch]
	if !watched || base == "" {
		return
	}
	name := path.Join(dir, base)
	arrived := mask&(unix.IN_CREATE|unix.IN_MOVED_TO) != 0
	if arrived {
		t.Appeared(name)
	}
	if t.ignores(name) {
		return
	}
	if arrived {
		t.children[dir] = append(t.children[dir], name)
	}
	switch isDir := mask&unix.IN_ISDIR != 0; {
	case mask&(unix.IN_DELETE|unix.IN_MOVED_FROM) != 0:
		t.vanished(name)
	case isDir:
		t.changed(name, altered)
		if arrived || t.failures[name] != nil {
			t.unlisted = append(t.unlisted, name)
		}
	case mask&unix.IN_CREATE != 0:
		t.created(name)
	case mask&unix.IN_MODIFY != 0:
		t.opened(name, t.unclosed[name])
		t.written[name], t.writing[name].wasProbed = t.events, false
	case mask&unix.IN_ATTRIB != 0:
		if t.writing[name] == nil {
			t.changed(name, altered)
		}
	case arrived:
		delete(t.writing, name)
		delete(t.unclosed, name)
		t.changed(name, placed)
	default:
		delete(t.writing, name)
		delete(t.unclosed, name)
		t.changed(name, closed)
	}
}

// changed passes an event on to the sinks.
func (t *Tracker) changed(name string, e event) {
	t.events++
	if t.isReady {
		delete(t.lacking, name)
	}
	t.feed.note(name, e)
	t.uploads.note(name, e)
}

// created tells a link, which no close follows, from a file that a program is about to write.
func (t *Tracker) created(name string) {
	t.unclosed[name] = true // the writer may have been faster than this watcher
	info, err := os.Lstat(filepath.Join(t.Root, name))
	if err == nil && info.Mode().IsRegular() && info.Size() == 0 && info.Sys().(*syscall.Stat_t).Nlink == 1 {
		t.opened(name, true)
		return
	}
	t.changed(name, placed)
}

func (t *Tracker) opened(name string, isNew bool) {
	now := time.Now()
	if t.writing[name] == nil {
		t.writing[name] = &openFile{since: now, isNew: isNew}
	}
	t.writing[name].written = now
	t.changed(name, written)
}

// vanished records that a path and all below it may be gone.
func (t *Tracker) vanished(name string) {
	children := t.children[name]
	delete(t.children, name)
	for _, child := range children {
		t.vanished(child)
	}
	if watch, watched := t.watches[name]; watched {
		delete(t.watches, name)
		if t.dirs[watch] == name { // otherwise it was found under its new name
			delete(t.dirs, watch)
			_, _ = unix.InotifyRmWatch(t.inotify, uint32(watch)) // a deleted directory has lost it already
		}
	}
	delete(t.writing, name)
	delete(t.unclosed, name)
	t.changed(name, altered)
}

// list watches a directory, records how it differs from the journal, and returns its subdirectories.
func (t *Tracker) list(dir string) (subdirectories []string) {
	full := filepath.Join(t.Root, dir)
	watch, err := unix.InotifyAddWatch(t.inotify, full, watchedEvents)
	switch {
	case err == nil:
		t.dirs[int32(watch)], t.watches[dir] = dir, int32(watch)
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR): // an event follows
		return nil
	case !errors.Is(err, unix.EACCES) && t.gap == nil:
		t.gap = fmt.Errorf("holdfast cannot watch all subdirectories (%w): raise the sysctl fs.inotify.max_user_watches above their number, and restart holdfast", err)
		t.Log.Warn("files are found only by scans, so commits cannot wait for them", "reason", t.gap)
	}
	entries, err := os.ReadDir(full)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			t.fail(dir, err)
		}
		return nil
	}
	delete(t.failures, dir)
	present, before := make(map[string]bool, len(entries)), t.children[dir]
	t.children[dir] = nil
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		if t.isReady {
			t.Appeared(name)
		}
		if t.ignores(name) {
			continue
		}
		present[name], t.children[dir] = true, append(t.children[dir], name)
		if e.IsDir() {
			subdirectories = append(subdirectories, name)
		}
		t.compare(name)
	}
	for _, name := range before {
		if !present[name] {
			present[name] = true // once is enough
			t.vanished(name)
		}
	}
	return subdirectories
}

func (t *Tracker) compare(name string) {
	if t.writing[name] != nil {
		return
	}
	found, _, err := look(t.root, name)
	last := t.uploads.newest(name)
	if err == nil && last.looksLike(found) {
		return
	}
	if t.isReady && found.isRegular() && !last.exists() && t.uploads.dirty[name] == nil { // its directory had no watch yet
		t.unclosed[name] = true
		if t.hasWriter(name) {
			t.opened(name, true)
			t.writing[name].wasProbed = true
			return
		}
	}
	t.changed(name, altered)
}

// look describes what is at a path, without the contents of a file. info is nil if there is nothing.
func look(root *os.Root, name string) (v *Version, info fs.FileInfo, err error) {
	info, err = os.Lstat(filepath.Join(root.Name(), name))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return &Version{Name: name, Kind: Deleted}, nil, nil
	} else if err != nil {
		return nil, nil, err
	}
	v = describe(name, info)
	if v.Kind == Link {
		var target string
		target, err = root.Readlink(name)
		v.Target = []byte(target)
	}
	return v, info, err
}
