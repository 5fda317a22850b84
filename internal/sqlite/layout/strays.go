package layout

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

var (
	errBehindLink = errors.New("holdfast does not follow symbolic links: move it into the directory, or mount its volume there")
	ErrUnlisted   = errors.New("it may hold databases")
)

// treeSearch finds the files under root that may be databases, and the strays: files that
// look like databases but are out of holdfast's reach, and directories that it cannot list.
type treeSearch struct {
	root    string
	found   []string
	strays  map[string]error
	visited map[string]bool // the real paths of root and of the links that were followed
}

func SearchTree(root string) (candidates []string, strays map[string]error) {
	t := treeSearch{root: root, strays: map[string]error{}, visited: map[string]bool{}}
	resolved, _ := filepath.EvalSymlinks(root)
	t.visited[resolved] = true
	t.search("", resolved, false)
	return t.found, t.strays
}

// search lists the directory dir, whose real path is resolved.
func (t *treeSearch) search(dir, resolved string, linked bool) {
	entries, err := os.ReadDir(filepath.Join(t.root, dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && dir != "" && filepath.Base(dir) != "lost+found" {
		t.strays[dir] = fmt.Errorf("%w, and cannot be listed: %w", ErrUnlisted, errors.Unwrap(err))
	}
	for _, e := range entries {
		name, path := filepath.Join(dir, e.Name()), filepath.Join(resolved, e.Name())
		link, isDir := e.Type()&fs.ModeSymlink != 0, e.IsDir()
		if link {
			if path, err = filepath.EvalSymlinks(path); err != nil {
				continue
			}
			info, err := os.Stat(path)
			isDir = err == nil && info.IsDir()
		}
		switch {
		case strings.HasPrefix(e.Name(), "."), isDir && (strings.HasSuffix(name, StateSuffix) || t.visited[path]):
		case isDir && link:
			if !t.covers(path) {
				t.visited[path] = true
				t.search(name, path, true)
			}
		case isDir:
			t.search(name, path, linked)
		default:
			t.classify(name, link, linked)
		}
	}
}

// covers reports whether another part of the search reaches the directory at path.
func (t *treeSearch) covers(path string) bool {
	for ; !t.visited[path]; path = filepath.Dir(path) {
		if path == "/" || strings.HasPrefix(filepath.Base(path), ".") {
			return false
		}
	}
	return true
}

func (t *treeSearch) classify(name string, link, linked bool) {
	nested := strings.Contains(name, "/")
	owner := strings.TrimSuffix(strings.TrimSuffix(name, "-wal"), "-journal") // a journal shows a database of any name
	switch {
	case DatabaseName.MatchString(name) && linked:
		t.strays[name] = errBehindLink
	case DatabaseName.MatchString(name):
		t.found = append(t.found, name)
	case ignoredName.MatchString(owner), DatabaseName.MatchString(owner):
	case link && !nested, owner != name && linked:
		t.strays[owner] = errBehindLink
	case owner != name, !nested:
		t.found = append(t.found, owner)
	}
}
