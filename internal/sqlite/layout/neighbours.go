package layout

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// These bound a search for written neighbours, and its result.
const (
	maxSearched      = 20_000 // entries in all
	maxSearchedBelow = 1000   // entries below one neighbour
	maxNeighbours    = 5
	maxNeighbourName = 100 // bytes
)

// Neighbour returns the name of something beside a single database that is neither its own nor holdfast's, or "".
func Neighbour(path string) string {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return ""
	}
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(256)
		for _, name := range names {
			if isNeighbour(name, filepath.Base(path)) {
				return name
			}
		}
		if err != nil {
			return ""
		}
	}
}

func isNeighbour(name, database string) bool {
	kept := KeptName.FindStringSubmatch(name)
	isOurs := DatabaseOf(name) == database || name == database+StateSuffix || kept != nil && kept[1] == database
	return !isOurs && name != "lost+found"
}

// WrittenNeighbours returns a few sorted names of what has changed beside a single database after since, for display.
// A directory's name ends in a slash. It skips hidden names, and the relative paths for which ignore holds.
// It opens only directories, so it drops no lock on a database.
func WrittenNeighbours(path string, since time.Time, ignore func(name string) bool) (names []string) {
	s := neighbourSearch{root: filepath.Dir(path), since: since, ignore: ignore, left: maxSearched}
	for _, e := range s.list("", maxSearched/2) {
		name := DatabaseOf(e.Name()) // another database may have its commits only in the WAL
		hasOwnReplica := strings.HasSuffix(name, StateSuffix) || fileops.Exists(filepath.Join(s.root, name+StateSuffix))
		if !isNeighbour(e.Name(), filepath.Base(path)) || hasOwnReplica || !s.isWritten(e) {
			continue
		}
		if e.IsDir() || !fileops.Exists(filepath.Join(s.root, name)) {
			name = e.Name()
		}
		if len(name) > maxNeighbourName {
			name = strings.ToValidUTF8(name[:maxNeighbourName-len("...")], "") + "..."
		}
		if e.IsDir() {
			name += "/"
		}
		names = append(names, name)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), maxNeighbours)]
}

type neighbourSearch struct {
	root   string
	since  time.Time
	ignore func(name string) bool
	left   int // entries that it may still list
}

// list returns up to limit entries of a directory below the root, or none if that is unreadable.
func (s *neighbourSearch) list(dir string, limit int) []fs.DirEntry {
	if limit = min(limit, s.left); limit <= 0 {
		return nil
	}
	f, err := os.Open(filepath.Join(s.root, dir) + "/") // the slash refuses a file
	if err != nil {
		return nil
	}
	defer f.Close()
	entries, _ := f.ReadDir(limit) // a part of them is enough
	s.left -= len(entries)
	return slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		isStored := e.IsDir() || e.Type().IsRegular()
		return !isStored || strings.HasPrefix(e.Name(), ".") || s.ignore(filepath.Join(dir, e.Name()))
	})
}

// isWritten reports whether an entry of the root has changed, or one of the nearest below it.
func (s *neighbourSearch) isWritten(top fs.DirEntry) bool {
	if s.hasChanged(top) {
		return true
	}
	if !top.IsDir() {
		return false
	}
	floor := s.left - maxSearchedBelow
	for queue := []string{top.Name()}; len(queue) > 0; queue = queue[1:] {
		for _, e := range s.list(queue[0], s.left-floor) {
			if s.hasChanged(e) {
				return true
			}
			if e.IsDir() {
				queue = append(queue, filepath.Join(queue[0], e.Name()))
			}
		}
	}
	return false
}

// hasChanged is false for a time in the future, which an unpacked archive can have.
func (s *neighbourSearch) hasChanged(e fs.DirEntry) bool {
	info, err := e.Info()
	return err == nil && info.ModTime().After(s.since) && !info.ModTime().After(time.Now())
}
