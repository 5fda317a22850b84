package sqlite

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

// orphans blocks the files that were set aside or deleted while a program had them open, until it closes them.
// Each has a hard link in the state directory, by which the next process finds it. A nil orphans does nothing.
type orphans struct {
	dir   string
	free  func() int64
	added signal

	mu    sync.Mutex
	files map[string]dbfile.Orphan // by the link's path
}

// watchOrphans takes over those of the last process, and blocks them until stop.
func (n *node) watchOrphans() (stop func()) {
	o := &orphans{dir: n.dir.path(""), free: n.dir.free, added: newSignal(), files: map[string]dbfile.Orphan{}}
	entries, _ := os.ReadDir(o.dir)
	for _, e := range entries {
		link := filepath.Join(o.dir, e.Name())
		if !strings.HasPrefix(e.Name(), orphanPrefix) {
			continue
		}
		if n.isCurrent(link) || !o.block(link, link) {
			_ = os.Remove(link)
		}
	}
	n.orphans = o
	return background(context.Background(), o.watch)
}

// isCurrent reports whether a file is at a database's path, as after a user has moved it back.
func (n *node) isCurrent(path string) bool {
	current := []string{n.Path}
	if n.directory != nil {
		for _, name := range n.directory.databases() {
			current = append(current, filepath.Join(n.directory.root, name))
		}
	}
	file, _ := os.Stat(path)
	return slices.ContainsFunc(current, func(path string) bool {
		other, _ := os.Stat(path)
		return os.SameFile(file, other)
	})
}

// add blocks a file that is about to lose its path, if a program has it open. It returns the link, or "".
func (o *orphans) add(path string) (link string) {
	file, err := dbfile.ReadSeal(path)
	if o == nil || err != nil {
		return ""
	}
	link = filepath.Join(o.dir, fmt.Sprint(orphanPrefix, file.Inode))
	if !o.block(path, link) {
		return ""
	}
	_ = os.Link(path, link) // without it, the block ends with this process
	o.added.send()
	return link
}

func (o *orphans) block(path, link string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, known := o.files[link]; known {
		return true
	}
	file, err := dbfile.OpenOrphan(path)
	if err != nil {
		return false
	}
	if !file.Held() {
		file.Close()
		return false
	}
	_ = file.Block() // copyTo and releaseClosed retry
	o.files[link] = file
	return true
}

// copyTo makes a copy of an orphan, which people can read while the original is blocked.
func (o *orphans) copyTo(link, to string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	file, known := o.files[link]
	if !known {
		return errors.New("it has just been closed")
	}
	if err := file.Block(); err != nil {
		return fmt.Errorf("lock it: %w", err)
	}
	if o.free() < 2*fileSize(link) { // a restore follows
		return unix.ENOSPC
	}
	partial := link + ".copy"
	defer func() { _ = os.Remove(partial) }()
	if err := file.CopyTo(partial); err != nil {
		return err
	}
	return renameNew(partial, to)
}

func (o *orphans) watch(ctx context.Context) {
	for pause := time.Second; o.added.await(ctx, pause); {
		if pause = time.Second; o.releaseClosed() == 0 {
			pause = time.Hour
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, file := range o.files {
		file.Close()
	}
}

// releaseClosed returns the number of files that are left.
func (o *orphans) releaseClosed() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.files, func(link string, file dbfile.Orphan) bool {
		if file.Held() {
			_ = file.Block()
			return false
		}
		file.Close()
		_ = os.Remove(link) // the next process retries
		return true
	})
	return len(o.files)
}
