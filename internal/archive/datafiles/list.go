// Package datafiles lists and reads the files of a running PostgreSQL server for a base backup. What
// it reads is valid only between pg_backup_start and pg_backup_stop, and after replay of that WAL.
package datafiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// ControlFile is not among the listed files, because a backup must read it after all others.
const ControlFile = "global/pg_control"

// Dir is a data directory.
type Dir struct {
	Path string
	// Version is the name of this server's directory in each tablespace, such as PG_15_202209061.
	Version string
	// As runs a function with the permissions of PostgreSQL's user, on one thread. Root needs it,
	// because that user can replace any file with a link. If it is nil, the caller's own apply.
	As func(func() error) error
}

func (d Dir) as(fn func() error) error {
	if d.As == nil {
		return fn()
	}
	return d.As(fn)
}

// File is a file or a directory that a backup holds.
type File struct {
	pagelist.Entry
	Mode     fs.FileMode
	Modified int64 // in seconds since 1970

	Fork       Fork
	Relation   xlog.Relation // unless Fork is NoFork
	FirstBlock uint32        // likewise: the number of the file's first page in its fork
}

// InDataDir returns the file's path from the data directory, through the link of its tablespace.
func (f *File) InDataDir() string {
	if f.Tablespace == 0 {
		return f.Name
	}
	return path.Join("pg_tblspc", strconv.FormatUint(uint64(f.Tablespace), 10), f.Name)
}

// Listing is what a backup of a data directory holds.
type Listing struct {
	// Files has the tablespaces one after the other, and the data directory last. A directory precedes its contents.
	Files       []*File
	Size        int64
	Tablespaces []Tablespace
	Skipped     []string // symbolic links and special files, relative to the data directory
	UID, GID    int      // of the data directory
	// Found has each database in its tablespace, and each tablespace without a database. It has no file numbers.
	Found map[xlog.Relation]bool
}

// Tablespace is one outside the data directory.
type Tablespace struct {
	OID      uint32
	Location string
}

// The server deletes or resets these at its start, so a backup leaves them out, as pg_basebackup does.
var (
	emptiedDirs = []string{"pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pg_wal"}

	omittedPrefixes = []string{"pgsql_tmp", "pg_internal.init"}
	omittedNames    = []string{".DS_Store", "backup_label", "backup_manifest", "current_logfiles.tmp", "postgresql.auto.conf.tmp", "postmaster.opts", "postmaster.pid", "tablespace_map"}
	// A restore decides whether it is a standby.
	omittedPaths = []string{ControlFile, "lost+found", "standby.signal"}
)

func isOmitted(name string) bool {
	base := path.Base(name)
	return slices.Contains(omittedNames, base) || slices.Contains(omittedPaths, name) ||
		slices.ContainsFunc(omittedPrefixes, func(prefix string) bool { return strings.HasPrefix(base, prefix) })
}

// List returns the files that exist now. It leaves out those that vanish meanwhile.
func (d Dir) List() (*Listing, error) {
	l := &lister{Dir: d, Listing: Listing{Found: map[xlog.Relation]bool{}}}
	if err := d.as(l.list); err != nil {
		return nil, fmt.Errorf("list the data directory: %w", err)
	}
	return &l.Listing, nil
}

type lister struct {
	Dir
	Listing
	locations []fs.FileInfo // of the tablespaces, which may be inside the data directory
}

func (l *lister) list() error {
	top, err := os.Stat(l.Path)
	if err != nil {
		return err
	}
	if st, ok := top.Sys().(*syscall.Stat_t); ok {
		l.UID, l.GID = int(st.Uid), int(st.Gid)
	}
	links, err := os.ReadDir(filepath.Join(l.Path, "pg_tblspc"))
	if err != nil {
		return err
	}
	for _, link := range links {
		if oid, ok := parseOID(link.Name()); ok && link.Type() == fs.ModeSymlink {
			if err := l.addTablespace(oid); err != nil && !errors.Is(err, fs.ErrNotExist) { // the catalog shows whether it is missed
				return err
			}
		}
	}
	return l.addContents(&File{Entry: pagelist.Entry{Path: pagelist.Path{Name: "."}}})
}

func (l *lister) addTablespace(oid uint32) error {
	link := filepath.Join(l.Path, "pg_tblspc", fmt.Sprint(oid))
	location, err := os.Readlink(link)
	if err != nil {
		return err
	}
	top, err := os.Stat(link)
	if err != nil {
		return err
	}
	info, err := os.Stat(filepath.Join(link, l.Version))
	if err != nil {
		return err
	}
	l.Tablespaces, l.locations = append(l.Tablespaces, Tablespace{oid, location}), append(l.locations, top)
	return l.addContents(l.add(pagelist.Path{Tablespace: oid, Name: l.Version}, info))
}

func (l *lister) add(p pagelist.Path, info fs.FileInfo) *File {
	f := &File{Entry: pagelist.Entry{Path: p, Dir: info.IsDir()}, Mode: info.Mode().Perm(), Modified: info.ModTime().Unix()}
	if !f.Dir {
		f.Size = info.Size()
	}
	l.Files, l.Size = append(l.Files, f), l.Size+f.Size
	return f
}

func (l *lister) addContents(dir *File) error {
	entries, err := os.ReadDir(filepath.Join(l.Path, dir.InDataDir()))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	database, holdsRelations := parseDatabaseDir(dir.InDataDir(), l.Version)
	if oid, ok := parseTablespaceDir(dir.InDataDir(), l.Version); ok {
		l.Found[xlog.Relation{Tablespace: oid}] = true
	}
	unlogged := map[uint32]bool{}
	for _, e := range entries {
		if holdsRelations && e.Name() == "PG_VERSION" {
			l.Found[database] = true
		}
		if name := parseRelationName(e.Name()); holdsRelations && name.fork == InitFork {
			unlogged[name.number] = true
		}
	}
	for _, e := range entries {
		var name relationName
		if holdsRelations {
			name = parseRelationName(e.Name())
		}
		isReset := name.temporary || name.fork != NoFork && name.fork != InitFork && unlogged[name.number]
		p := pagelist.Path{Tablespace: dir.Tablespace, Name: path.Join(dir.Name, e.Name())}
		if isOmitted(p.Name) || isReset && !mutation.BackupCopiesUnloggedTables.Active() {
			continue
		}
		f, err := l.addEntry(p, e)
		if err != nil {
			return err
		}
		if f != nil && !f.Dir && name.fork != NoFork {
			f.Fork, f.Relation, f.FirstBlock = name.fork, database, name.firstBlock
			f.Relation.Number = name.number
		}
	}
	return nil
}

// addEntry adds a file, or a directory with its contents. It returns nil if it adds nothing.
func (l *lister) addEntry(p pagelist.Path, e fs.DirEntry) (*File, error) {
	info, err := e.Info()
	emptied := slices.Contains(emptiedDirs, p.Name)
	if emptied {
		info, err = os.Stat(filepath.Join(l.Path, p.Name)) // it may be a link
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case info.Mode().IsRegular():
		return l.add(p, info), nil
	case info.Mode().Type() == fs.ModeSymlink && path.Dir(p.Name) == "pg_tblspc": // a restore makes its own
		return nil, nil
	case !info.IsDir():
		l.Skipped = append(l.Skipped, (&File{Entry: pagelist.Entry{Path: p}}).InDataDir())
		return nil, nil
	}
	dir := l.add(p, info)
	if p.Name == "pg_wal" {
		l.add(pagelist.Path{Name: "pg_wal/archive_status"}, info)
		if _, err := os.Stat(filepath.Join(l.Path, "pg_wal/summaries")); err == nil {
			l.add(pagelist.Path{Name: "pg_wal/summaries"}, info)
		}
	}
	if emptied || slices.ContainsFunc(l.locations, func(t fs.FileInfo) bool { return os.SameFile(t, info) }) {
		return dir, nil
	}
	return dir, l.addContents(dir)
}
