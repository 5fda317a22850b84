package linkset

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// relationFile matches a table's or an index's file in a database: its relation, fork and segment.
var relationFile = regexp.MustCompile(`^((?:base|pg_tblspc/\d+/PG_[^/]+)/\d+/\d+)(_fsm|_vm|_init)?(?:\.(\d{1,6}))?$`)

// A file belongs to a relation.
type file struct {
	suffix  string // after the relation's path
	fork    string // empty for the main fork
	segment int
	info    fs.FileInfo
}

// walk visits a data directory, parents first, with paths relative to it. It follows the links to
// the WAL and the tablespaces, and leaves out what other major versions keep in those.
func walk(dataDir string, major int, visit func(name string, info fs.FileInfo) error) error {
	var descend func(dir string) error
	descend = func(dir string) error {
		entries, err := os.ReadDir(filepath.Join(dataDir, dir))
		for _, e := range entries {
			name := path.Join(dir, e.Name())
			if path.Dir(dir) == "pg_tblspc" && !strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", major)) {
				continue
			}
			info, err := e.Info()
			if name == "pg_wal" || dir == "pg_tblspc" {
				info, err = os.Stat(filepath.Join(dataDir, name))
			}
			if err != nil {
				return err
			}
			if err = visit(name, info); err == nil && info.IsDir() {
				err = descend(name)
			}
			if err != nil && !errors.Is(err, fs.SkipDir) {
				return err
			}
		}
		return err
	}
	return descend(".")
}

// listRelations returns the files of a stopped data directory's relations, by the relation's path.
func listRelations(dataDir string, major int) (map[string][]file, error) {
	all := map[string][]file{}
	return all, walk(dataDir, major, func(name string, info fs.FileInfo) error {
		if top, _, _ := strings.Cut(name, "/"); top != "base" && top != "pg_tblspc" {
			return fs.SkipDir
		}
		m := relationFile.FindStringSubmatch(name)
		if m == nil {
			return nil
		}
		if !info.Mode().IsRegular() {
			return fmt.Errorf("%s is not a regular file", name)
		}
		segment, _ := strconv.Atoi(m[3]) // the first has no number
		all[m[1]] = append(all[m[1]], file{suffix: name[len(m[1]):], fork: m[2], segment: segment, info: info})
		return nil
	})
}

const pageSize, pageHeaderSize = 8192, 24

// usedSizes returns the length of each segment of a relation's main fork, without the unused pages
// at its end. Postgres adds those without WAL, so sound copies differ in them.
func usedSizes(relation string, files []file) (sizes []int64, err error) {
	for _, f := range files {
		if f.fork != "" {
			continue
		}
		used, err := usedSize(relation+f.suffix, f.info.Size())
		if err != nil {
			return nil, err
		}
		if used > 0 {
			sizes = append(sizes, make([]int64, max(0, f.segment+1-len(sizes)))...)
			sizes[f.segment] = used
		}
	}
	return sizes, nil
}

func usedSize(path string, size int64) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var header [pageHeaderSize]byte
	for ; size > 0 && size%pageSize == 0; size -= pageSize {
		if _, err := f.ReadAt(header[:], size-pageSize); err != nil {
			return 0, err
		}
		if lsn, lower := binary.NativeEndian.Uint64(header[:]), binary.NativeEndian.Uint16(header[12:]); lsn != 0 || lower > pageHeaderSize {
			break
		}
	}
	return size, nil
}
