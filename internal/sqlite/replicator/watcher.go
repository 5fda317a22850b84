package replicator

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// watcher reports the first change to each sleeping database. A busy one has no watch, so its commits cost nothing more.
// The kernel queues an event before the write returns, and a commit is visible only after that. It is safe for concurrent use.
type watcher struct {
	inotify *os.File                  // nil if the host has none to spare; every database then stays awake
	drained atomic.Pointer[time.Time] // every earlier change has been reported

	mu      sync.Mutex // is held from the start of a watch until it is in reports
	reports map[int32]func()
	buffer  []byte
}

func newWatcher(log *slog.Logger) *watcher {
	w := &watcher{reports: map[int32]func(){}, buffer: make([]byte, 256*unix.SizeofInotifyEvent)}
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

// watchOnce has report called at the next change of a database's files.
func (w *watcher) watchOnce(path string, report func()) (err error) {
	const events = unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_MOVE_SELF | unix.IN_ONESHOT // a deletion changes an attribute
	closed := w.use(func(fd int) {
		for _, suffix := range []string{"-wal", "-shm", ""} {
			var watch int
			if watch, err = unix.InotifyAddWatch(fd, path+suffix, events); err != nil {
				return
			}
			w.reports[int32(watch)] = report
		}
	})
	return cmp.Or(closed, err)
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
			for event := range slices.Chunk(w.buffer[:n], unix.SizeofInotifyEvent) { // the events of a file have no name
				w.report(int32(binary.NativeEndian.Uint32(event)))
			}
		}
	})
}

func (w *watcher) report(watch int32) {
	if report := w.reports[watch]; report != nil {
		delete(w.reports, watch)
		report()
	} else if watch < 0 { // the queue has overflowed
		for _, report := range w.reports {
			report()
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
