package bypass

import (
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

// closeWatch notes when a program that could write to a WAL closes it. That shows a cron job which has come and gone.
type closeWatch struct {
	fd      int
	events  *os.File  // of fd
	covered time.Time // when cover last ran
	watches map[*dbfile.DB]int32

	mu     sync.Mutex
	closed map[int32]time.Time // by watch: the last close, or the start of the watch
}

func newCloseWatch() (*closeWatch, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("watch the WAL for other programs (%w): raise fs.inotify.max_user_instances", err)
	}
	w := &closeWatch{fd: fd, events: os.NewFile(uintptr(fd), "inotify"), watches: map[*dbfile.DB]int32{}, closed: map[int32]time.Time{}}
	go w.read()
	return w, nil
}

func (w *closeWatch) end() { _ = w.events.Close() }

// cover watches these databases, and no others.
func (w *closeWatch) cover(databases []*dbfile.DB) {
	w.covered = time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	wanted := make(map[*dbfile.DB]bool, len(databases))
	for _, db := range databases {
		wanted[db] = true
	}
	maps.DeleteFunc(w.watches, func(db *dbfile.DB, watch int32) (gone bool) {
		if gone = !wanted[db]; gone {
			_, _ = unix.InotifyRmWatch(w.fd, uint32(watch)) // the file may have been deleted
			delete(w.closed, watch)
		}
		return gone
	})
	for _, db := range databases {
		if _, watched := w.watches[db]; watched {
			continue
		}
		if watch, err := unix.InotifyAddWatch(w.fd, db.Path()+"-wal", unix.IN_CLOSE_WRITE); err == nil { // otherwise the next call tries again
			w.watches[db], w.closed[int32(watch)] = int32(watch), time.Now()
		}
	}
}

func (w *closeWatch) read() {
	for buffer := make([]byte, 256*unix.SizeofInotifyEvent); ; {
		n, err := w.events.Read(buffer)
		if err != nil {
			return
		}
		w.mu.Lock()
		for event := range slices.Chunk(buffer[:n], unix.SizeofInotifyEvent) { // the events of a file have no name
			from := int32(binary.NativeEndian.Uint32(event))
			for watch := range w.closed {
				if watch == from || from < 0 { // the queue has overflowed
					w.closed[watch] = time.Now()
				}
			}
		}
		w.mu.Unlock()
	}
}

// mayHaveClosed reports false if no program is known to have closed the WAL since a time.
func (w *closeWatch) mayHaveClosed(db *dbfile.DB, since time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	watch, watched := w.watches[db]
	return !watched || !w.closed[watch].Before(since)
}
