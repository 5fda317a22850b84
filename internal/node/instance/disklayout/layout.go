// Package disklayout keeps a host's WAL and tablespaces on their disks when its data directory is
// rebuilt. A clone goes to a staging directory inside each location, so the old copy stays whole
// until the new data directory is in place. Settle then moves it up.
package disklayout

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Format is the version of a stored Layout.
const Format = 1

// Layout has the targets of a data directory's symbolic links.
type Layout struct {
	Format      int               `json:"format"`
	WAL         string            `json:"wal,omitempty"`
	Tablespaces map[uint32]string `json:"tablespaces,omitempty"` // by OID
	Links       map[string]string `json:"links,omitempty"`       // others at the top, such as log
}

// Locations returns those of the tablespaces and of the WAL.
func (l Layout) Locations() []string {
	all := slices.Collect(maps.Values(l.Tablespaces))
	if l.WAL != "" {
		all = append(all, l.WAL)
	}
	return all
}

// Read returns the layout of dataDir, without locations that move with it: those inside it, and
// those that the agent put beside it. It fails for a missing or partly deleted directory.
func Read(dataDir string) (Layout, error) {
	l := Layout{Format: Format, Tablespaces: map[uint32]string{}, Links: map[string]string{}}
	location := func(link string) string {
		dir := target(link)
		if strings.HasPrefix(filepath.Base(dir), stagePrefix) {
			dir = filepath.Dir(dir)
		}
		if strings.HasPrefix(dir, dataDir+"/") || strings.HasPrefix(dir, dataDir+".holdfast-") {
			return ""
		}
		return dir
	}
	top, topErr := os.ReadDir(dataDir)
	spaces, err := os.ReadDir(filepath.Join(dataDir, "pg_tblspc"))
	_, walErr := os.Lstat(filepath.Join(dataDir, "pg_wal"))
	for _, e := range top {
		if e.Type()&os.ModeSymlink == 0 || e.Name() == "pg_wal" {
			continue
		}
		if to, err := os.Readlink(filepath.Join(dataDir, e.Name())); err == nil {
			l.Links[e.Name()] = to
		}
	}
	for _, e := range spaces {
		oid, err := strconv.ParseUint(e.Name(), 10, 32)
		if dir := location(filepath.Join(dataDir, "pg_tblspc", e.Name())); err == nil && dir != "" {
			l.Tablespaces[uint32(oid)] = dir
		}
	}
	l.WAL = location(filepath.Join(dataDir, "pg_wal"))
	return l, cmp.Or(topErr, err, walErr)
}

// target returns the absolute path that link names, or "" if it is no link.
func target(link string) string {
	to, err := os.Readlink(link)
	if err != nil {
		return ""
	} else if !filepath.IsAbs(to) {
		return filepath.Join(filepath.Dir(link), to)
	}
	return filepath.Clean(to)
}

// links returns the paths in dataDir that may lead to other disks.
func links(dataDir string) []string {
	all := []string{filepath.Join(dataDir, "pg_wal")}
	entries, _ := os.ReadDir(filepath.Join(dataDir, "pg_tblspc"))
	for _, e := range entries {
		all = append(all, filepath.Join(dataDir, "pg_tblspc", e.Name()))
	}
	return all
}

// UsedByProcess reports whether the data directory in which a process works links to dir.
func UsedByProcess(pid int, dir string) bool {
	want, err := os.Stat(dir)
	for _, link := range links(fmt.Sprintf("/proc/%d/cwd", pid)) {
		if to := target(link); err == nil && to != "" { // the process may have other mounts
			if have, err := os.Stat(fmt.Sprintf("/proc/%d/root%s", pid, to)); err == nil && os.SameFile(want, have) {
				return true
			}
		}
	}
	return false
}

// CheckMounts refuses a file system that is mounted inside dataDir. A rebuild replaces that
// directory, and the mount would stay with the old one.
func CheckMounts(dataDir string) error {
	return filepath.WalkDir(dataDir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() || path == dataDir {
			return nil //nolint:nilerr // other checks report unreadable files
		}
		var st unix.Statx_t
		if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_TYPE, &st) != nil || st.Attributes_mask&st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
			return nil //nolint:nilerr // likewise
		}
		advice := "use a tablespace for another disk"
		if path == filepath.Join(dataDir, "pg_wal") {
			advice = "mount the disk elsewhere and make pg_wal a symbolic link to it"
		}
		return fmt.Errorf("%s is a mount point, which a rebuild of this node cannot keep: %s", path, advice)
	})
}

// CopyLinks gives a clone the links of l whose names it does not use.
func (l Layout) CopyLinks(dataDir string) error {
	for name, to := range l.Links {
		if err := os.Symlink(to, filepath.Join(dataDir, name)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}
