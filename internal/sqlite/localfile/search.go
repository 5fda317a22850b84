package localfile

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

// slowSearch is the time beyond which a search of the whole tree is not repeated for each step of a handover.
const slowSearch = 100 * time.Millisecond

// search remembers where a large tree has databases. It is safe for concurrent use.
type search struct {
	mu   sync.Mutex
	took time.Duration   // the last search of the whole tree
	dirs map[string]bool // in which that or a role has found a database or a kept file
}

func (s *search) note(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dirs == nil {
		s.dirs = map[string]bool{}
	}
	s.dirs[path.Dir(name)] = true
}

// walkAll is layout.Walk of the whole tree.
func (d *Directory) walkAll(visit func(name string, e fs.DirEntry)) {
	began := time.Now()
	layout.Walk(d.root, true, func(name string, e fs.DirEntry) {
		if layout.DatabaseName.MatchString(name) || layout.KeptName.MatchString(name) {
			d.search.note(name)
		}
		visit(name, e)
	})
	d.search.mu.Lock()
	defer d.search.mu.Unlock()
	d.search.took = time.Since(began)
}

// walk is walkAll, but in a large tree it visits only the top and the directories that are known to have databases.
// A primary opens each new one, and a standby searches for them now and then.
func (d *Directory) walk(visit func(name string, e fs.DirEntry)) {
	d.search.note(".")
	d.search.mu.Lock()
	took, dirs := d.search.took, slices.Sorted(maps.Keys(d.search.dirs))
	d.search.mu.Unlock()
	if took < slowSearch {
		d.walkAll(visit)
		return
	}
	for _, dir := range dirs {
		entries, _ := os.ReadDir(filepath.Join(d.root, dir)) // it may have been deleted
		for _, e := range entries {
			if !e.IsDir() && !strings.HasPrefix(e.Name(), ".") {
				visit(path.Join(dir, e.Name()), e)
			}
		}
	}
}

// candidates is layout.Candidates for one of the two walks.
func candidates(walk func(func(string, fs.DirEntry))) (names []string) {
	walk(func(name string, e fs.DirEntry) {
		if layout.IsCandidate(name, e) {
			names = append(names, name)
		}
	})
	return names
}

// databases returns the names of the databases. None of them may be open in this process.
func (d *Directory) databases() []string { return layout.DatabasesAmong(d.root, d.candidates()) }

func (d *Directory) candidates() []string {
	return slices.Compact(slices.Sorted(slices.Values(append(candidates(d.walk), layout.Adopted(d.root)...))))
}
