package dircheck

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// UnusedTablespaces returns the directories that start with prefix and that no data directory
// links to. Those beside dataDir count too: users rename a data directory to keep it.
func UnusedTablespaces(dataDir, prefix string) ([]string, error) {
	all, err := filepath.Glob(prefix + "*")
	if len(all) == 0 {
		return nil, err
	}
	siblings, err := os.ReadDir(filepath.Dir(dataDir))
	if err != nil {
		return nil, err
	}
	var used []fs.FileInfo // compare inodes, since the paths may contain symbolic links
	for _, e := range siblings {
		if strings.HasPrefix(e.Name(), filepath.Base(dataDir)+".holdfast-") { // the agent's temporary directories
			continue
		}
		targets, err := linkTargets(filepath.Join(filepath.Dir(dataDir), e.Name(), "pg_tblspc"))
		if err != nil && e.Name() == filepath.Base(dataDir) {
			return nil, err // any of them may be in use
		}
		used = append(used, targets...)
	}
	return slices.DeleteFunc(all, func(dir string) bool {
		info, err := os.Stat(dir)
		return err != nil || slices.ContainsFunc(used, func(u fs.FileInfo) bool { return os.SameFile(u, info) })
	}), nil
}

// linkTargets returns the existing targets of the links in dir, which may be missing.
func linkTargets(dir string) (targets []fs.FileInfo, err error) {
	links, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, l := range links {
		if info, statErr := os.Stat(filepath.Join(dir, l.Name())); statErr == nil {
			targets = append(targets, info)
		} else if !errors.Is(statErr, fs.ErrNotExist) {
			err = statErr
		}
	}
	return targets, err
}
