package replicator

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// watcher reports the first change to each sleeping database. A busy one has no watch on its WAL, so its commits cost nothing more.
// The kernel queues an event before the write returns, and a commit is visible only after that. It is safe for concurrent use.
type watcher struct {
	inotify *os.File                  // nil if the host has none to spare; every database then stays awake
	drained atomic.Pointer[time.Time] // every earlier change has been reported

	mu      sync.Mutex // is held from the start of a watch until it is in reports
	reports map[int32]func()
	paths   map[watchedPath]*func(mask uint32)
	buffer  []byte
}

// watchedPath is a name in a directory, or a file with the name "".
type watchedPath struct {
	watch int32
	name  string
}

func newWatcher(log *slog.Logger) *watcher {
	w := &watcher{reports: map[int32]func(){}, paths: map[watchedPath]*func(uint32){}, buffer: make([]byte, 4096)}
	w.drained.Store(new(time.Time))
	if fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC); err == nil {
		w.inotify = os.NewFile(uintptr(fd), "inotify")
	} else {
		log.Warn("polling idle databases, which takes more CPU: raise the sysctl fs.inotify.max_user_instances", "error", err)
	}
	return w
}

// use runs f on the descriptor under w.mu, unless there is none.
func (w *watcher) use(f func(fd int)) error {
	raw, err := w.inotify.SyscallConn()
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return raw.Control(func(fd uintptr) { f(int(fd)) })
}

// watchOnce has report called at the next change of a database's WAL or its index.
func (w *watcher) watchOnce(path string, report func()) (err error) {
	const events = unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_MOVE_SELF | unix.IN_ONESHOT // a deletion changes an attribute
	closed := w.use(func(fd int) {
		for _, suffix := range []string{"-wal", "-shm"} {
			var watch int
			if watch, err = unix.InotifyAddWatch(fd, path+suffix, events); err != nil {
				return
			}
			w.reports[int32(watch)] = report
		}
	})
	return cmp.Or(closed, err)
}

// watchPath has report called for each open and each change of a file, and when another one comes to its path. It must not wait.
func (w *watcher) watchPath(path string, report func(mask uint32)) (end func(), err error) {
	var file, dir int
	closed := w.use(func(fd int) {
		if dir, err = unix.InotifyAddWatch(fd, filepath.Dir(path), unix.IN_CREATE|unix.IN_MOVED_TO); err != nil {
			return
		}
		file, err = unix.InotifyAddWatch(fd, path, unix.IN_OPEN|unix.IN_MODIFY|unix.IN_ATTRIB|unix.IN_MOVE_SELF)
		if err == nil {
			w.paths[watchedPath{int32(file), ""}], w.paths[watchedPath{int32(dir), filepath.Base(path)}] = &report, &report
		}
	})
	if err := cmp.Or(closed, err); err != nil {
		return nil, err
	}
	return func() { // the kernel drops a watch together with its file
		_ = w.use(func(int) {
			maps.DeleteFunc(w.paths, func(_ watchedPath, other *func(uint32)) bool { return other == &report })
		}) // otherwise nothing is reported
	}, nil
}

// catchUp reports every change so far.
func (w *watcher) catchUp() {
	_ = w.use(func(fd int) { // otherwise nothing sleeps
		began := time.Now()
		for {
			n, err := unix.Read(fd, w.buffer)
			if errors.Is(err, unix.EAGAIN) {
				w.drained.Store(&began)
			}
			if err != nil {
				return
			}
			for rest := w.buffer[:n]; len(rest) >= unix.SizeofInotifyEvent; {
				end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(rest[12:]))
				name := string(bytes.TrimRight(rest[unix.SizeofInotifyEvent:end], "\x00"))
				w.report(watchedPath{int32(binary.NativeEndian.Uint32(rest)), name}, binary.NativeEndian.Uint32(rest[4:]))
				rest = rest[end:]
			}
		}
	})
}

func (w *watcher) report(at watchedPath, mask uint32) {
	switch {
	case w.reports[at.watch] != nil:
		report := w.reports[at.watch]
		delete(w.reports, at.watch)
		report()
	case w.paths[at] != nil:
		(*w.paths[at])(mask)
	case at.watch < 0: // the queue has overflowed
		for _, report := range w.paths {
			(*report)(mask)
		}
	}
}

// caughtUp never waits.
func (w *watcher) caughtUp() time.Time { return *w.drained.Load() }

// run reports changes until close. A poll other than 0 replaces the wait for an event, which would stop the simulator's clock.
func (w *watcher) run(ctx context.Context, poll time.Duration) {
	if poll > 0 {
		routine.Every(ctx, poll, w.catchUp)
	} else if raw, err := w.inotify.SyscallConn(); err == nil {
		_ = raw.Read(func(uintptr) (done bool) { // it ends with close
			w.catchUp()
			return false
		})
	}
}

// close does not wait, because it takes the kernel many milliseconds.
func (w *watcher) close() { go w.inotify.Close() } //nolint:errcheck // nothing depends on it
