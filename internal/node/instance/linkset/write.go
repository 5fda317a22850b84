// Package linkset repeats the result of pg_upgrade --link on a standby. The primary writes a set:
// which relations of the new data directory are those of the old one, and all other files. A
// standby hard-links its own copies of those relations, and extracts the rest.
//
// A set is a Zstandard stream of a tar archive, whose first entry is the Manifest.
// change.CheckLink decides whether a standby may use it.
package linkset

import (
	"archive/tar"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/klauspost/compress/zstd"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

const (
	format       = 1
	manifestName = "holdfast.manifest"
)

// Manifest describes a set.
type Manifest struct {
	Format      int               `json:"format"`
	Source      change.LinkSource `json:"source"`
	Tablespaces []uint32          `json:"tablespaces,omitempty"` // those outside the data directory, in order
	Relations   []Relation        `json:"relations"`
}

// A Relation is a table or an index that has only changed its path.
type Relation struct {
	Old  string  `json:"old"`
	New  string  `json:"new"`
	Used []int64 `json:"used,omitempty"` // see usedSizes
}

type inode struct{ device, number uint64 }

func inodeOf(info fs.FileInfo) inode {
	st, _ := info.Sys().(*syscall.Stat_t)
	return inode{uint64(st.Dev), st.Ino} //nolint:unconvert // its type depends on the architecture
}

type oldFile struct {
	relation string
	file
}

// Before has the files of the primary's relations before pg_upgrade.
type Before map[inode]oldFile

// Survey reads a stopped data directory.
func Survey(dataDir string, major int) (Before, error) {
	relations, err := listRelations(dataDir, major)
	b := Before{}
	for relation, files := range relations {
		for _, f := range files {
			b[inodeOf(f.info)] = oldFile{relation, f}
		}
	}
	return b, err
}

// origin returns the old relation that had exactly these files, or "". A file that was written
// since has changes that no standby has received.
func (b Before) origin(files []file) (relation string) {
	for _, f := range files {
		old, found := b[inodeOf(f.info)]
		if !found || old.suffix != f.suffix || old.relation != cmp.Or(relation, old.relation) ||
			old.info.Size() != f.info.Size() || !old.info.ModTime().Equal(f.info.ModTime()) {
			return ""
		}
		relation = old.relation
	}
	return relation
}

// maxChanged bounds the bytes of old relations that a set carries because they have changed.
const maxChanged = 128 << 20

// pair fills in m.Relations, and returns the files that the set leaves out.
func (b Before) pair(m *Manifest, dataDir string, major int) (omitted map[string]bool, err error) {
	relations, err := listRelations(dataDir, major)
	if err != nil {
		return nil, err
	}
	omitted = map[string]bool{}
	var changed int64
	for name, files := range relations {
		unlogged := slices.ContainsFunc(files, func(f file) bool { return f.fork == "_init" })
		old := b.origin(files)
		for _, f := range files {
			omitted[name+f.suffix] = old != "" && !unlogged || unlogged && f.fork != "_init"
			if _, wasOld := b[inodeOf(f.info)]; wasOld && !omitted[name+f.suffix] {
				changed += f.info.Size()
			}
		}
		if changed > maxChanged {
			return nil, fmt.Errorf("%s was written to during the upgrade", name)
		}
		if old != "" && !unlogged {
			used, err := usedSizes(filepath.Join(dataDir, name), files)
			if err != nil {
				return nil, err
			}
			m.Relations = append(m.Relations, Relation{Old: old, New: name, Used: used})
		}
	}
	return omitted, nil
}

// emptied are the directories whose contents pg_basebackup leaves out too.
var emptied = []string{"pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat", "pg_stat_tmp", "pg_subtrans", "pg_wal/archive_status", "pg_wal/summaries"}

// isLocal reports whether a path means nothing to another server.
func isLocal(name string) bool {
	base := path.Base(name)
	return slices.Contains(emptied, path.Dir(name)) || base == "pg_internal.init" || base == "lost+found" || strings.HasPrefix(base, "pgsql_tmp") ||
		strings.HasPrefix(name, "postmaster.") || name == "holdfast.incarnation"
}

// Write writes the set of a data directory that pg_upgrade has filled and that was shut down cleanly.
func (b Before) Write(w io.Writer, dataDir string, major int, source change.LinkSource) error {
	m := Manifest{Format: format, Source: source}
	omitted, err := b.pair(&m, dataDir, major)
	if err != nil {
		return err
	}
	spaces, err := os.ReadDir(filepath.Join(dataDir, "pg_tblspc"))
	if err != nil {
		return err
	}
	for _, e := range spaces {
		if oid, err := strconv.ParseUint(e.Name(), 10, 32); err == nil && !e.IsDir() {
			m.Tablespaces = append(m.Tablespaces, uint32(oid))
		}
	}
	slices.Sort(m.Tablespaces)
	z, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}
	archive := tar.NewWriter(z)
	if err = writeManifest(archive, m); err == nil {
		err = walk(dataDir, major, func(name string, info fs.FileInfo) error {
			if omitted[name] || isLocal(name) {
				return fs.SkipDir
			}
			return writeEntry(archive, dataDir, name, info)
		})
	}
	return cmp.Or(err, archive.Close(), z.Close())
}

func writeManifest(archive *tar.Writer, m Manifest) error {
	text, err := json.Marshal(m)
	if err = cmp.Or(err, archive.WriteHeader(&tar.Header{Name: manifestName, Size: int64(len(text))})); err == nil {
		_, err = archive.Write(text)
	}
	return err
}

func writeEntry(archive *tar.Writer, dataDir, name string, info fs.FileInfo) error {
	switch {
	case info.IsDir():
		return archive.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name})
	case !info.Mode().IsRegular() && postgres.HoldsData(name):
		return fmt.Errorf("%s is not a regular file", name)
	case !info.Mode().IsRegular(): // each host has its own links
		return nil
	}
	f, err := os.Open(filepath.Join(dataDir, name))
	if err != nil {
		return err
	}
	defer f.Close()
	if err = archive.WriteHeader(&tar.Header{Name: name, Size: info.Size()}); err == nil {
		_, err = io.CopyN(archive, f, info.Size())
	}
	return err
}
