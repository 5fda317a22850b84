// Package layout names the files beside a database, and finds the databases in a directory. It changes nothing.
package layout

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// A directory is replicated through its catalog, a small database that says how far each of the
// others is in the bucket. The role loop knows only the catalog. See DESIGN.md.
const (
	HiddenDir   = ".holdfast"
	catalogName = "catalog.db"
	MembersDir  = "files"
	// namesDir has a file with the name of each member that no search finds.
	namesDir = "names"
	// temporarySuffix ends the name of a file that stays plain whatever a program commits to it, such as an export.
	temporarySuffix = ".tmp"
)

var (
	DatabaseName = regexp.MustCompile(`(?i)\.(db|db3|sqlite|sqlite3)$`)
	ignoredName  = regexp.MustCompile(`(?i)(~|\.(bak|backup|old|orig|tmp|` + ReplicatedLabel + `|` + ModifiedLabel + `|old-\d{8}T[\d.]+)|-wal|-shm|-journal)$`)
)

// StateSuffix turns a database's path into that of its state directory.
const StateSuffix = "-holdfast"

// A kept file is named DB.LABEL. Most have a DatedLabel.
const (
	ReplicatedLabel = "replicated" // of earlier releases; has no commits of its own
	ModifiedLabel   = "modified"   // the latest copy of a standby's file that another program changed
)

var (
	KeptName = regexp.MustCompile(`^(.+)\.(old-\d{8}T\d{6}\.\d{3}|` + ReplicatedLabel + `|` + ModifiedLabel + `)(-wal|-shm|-journal)?$`)
)

func DatedLabel(at time.Time) string { return "old-" + at.UTC().Format("20060102T150405.000") }

// Resolve follows symbolic links, as SQLite does when it names the WAL. For a directory it returns the catalog.
func Resolve(path string) (string, error) {
	if path == "" || strings.Contains(path, "://") {
		return "", errkind.Invalid("expected the path of a database file or a directory: check the order of the arguments")
	}
	directory := strings.HasSuffix(path, "/")
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	dir, name := path, ""
	if !fileops.MayExist(path) {
		dir, name = filepath.Split(path)
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return "", errkind.Invalid("%w: check the path, or create the directory", err)
	}
	path = filepath.Join(dir, name)
	if info, err := os.Stat(path); err == nil && info.IsDir() || err != nil && directory {
		path = filepath.Join(path, HiddenDir, catalogName)
	} else if err == nil && !info.Mode().IsRegular() {
		return "", errkind.Invalid("%s is %w: name a file or a directory", path, dbfile.ErrNotDatabase)
	}
	return path, nil
}

func FileSize(path string) int64 {
	if info, err := os.Stat(path); err == nil {
		return info.Size()
	}
	return 0
}

func MayWrite(path string) error {
	for _, p := range []string{path, path + "-wal", path + "-shm", filepath.Dir(path)} {
		if err := unix.Access(p, unix.R_OK|unix.W_OK); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("cannot write to %s: %w", p, err)
		}
	}
	return nil
}

// MaxMembers is the number of databases that a directory can have. Each takes about ten descriptors.
const MaxMembers = 1000

// RootOf returns the directory whose catalog is at path, or "" for any other file.
func RootOf(path string) string {
	root, ok := strings.CutSuffix(path, "/"+HiddenDir+"/"+catalogName)
	if !ok {
		return ""
	}
	return cmp.Or(root, "/")
}

// Walk visits the files under root by their relative names. It skips what is hidden, and our own state.
func Walk(root string, deep bool, visit func(name string, e fs.DirEntry)) {
	_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		name, _ := filepath.Rel(root, path)
		switch {
		case err != nil || name == ".":
		case e.IsDir() && (!deep || strings.HasPrefix(e.Name(), ".") || strings.HasSuffix(name, StateSuffix)):
			return fs.SkipDir
		case !e.IsDir() && !strings.HasPrefix(e.Name(), "."):
			visit(name, e)
		}
		return nil //nolint:nilerr // an unreadable subdirectory must not hide the other files
	})
}

// Candidates returns the files that may be databases. Subdirectories often hold
// uploads, which holdfast must not change, so there the name must say so.
func Candidates(root string, deep bool) (names []string) {
	Walk(root, deep, func(name string, e fs.DirEntry) {
		if IsCandidate(name, e) {
			names = append(names, name)
		}
	})
	return names
}

// IsCandidate reports whether Candidates returns a file.
func IsCandidate(name string, e fs.DirEntry) bool {
	return DatabaseName.MatchString(name) || e.Type().IsRegular() && !strings.Contains(name, "/") && !ignoredName.MatchString(name)
}

// MayBeMember reports whether a file with this name in a directory becomes a database once a program commits to it.
func MayBeMember(name string) bool {
	return NamesDatabase(name) || !isOurs(name) && DatabaseOf(name) == name && !strings.HasSuffix(name, temporarySuffix)
}

// NamesDatabase reports whether a SQLite file with this name in a directory counts as a database even without a commit.
func NamesDatabase(name string) bool {
	if isOurs(name) || strings.Contains("/"+name, "/.") {
		return false
	}
	return DatabaseName.MatchString(name) || !strings.Contains(name, "/") && !ignoredName.MatchString(name)
}

// isOurs reports whether a name belongs to holdfast's state, or to a file that it has kept.
func isOurs(name string) bool {
	isKept := strings.Contains(name, ".old-") || strings.HasSuffix(name, "."+ModifiedLabel) || strings.HasSuffix(name, "."+ReplicatedLabel)
	return !dbfile.ValidName(name) || strings.Contains(name, StateSuffix+"/") || isKept && KeptName.MatchString(name)
}

// ExplainName says why a file that gets commits is no database of its directory, and what to do.
func ExplainName(name string) error {
	if MayBeMember(name) {
		return errors.New("it has a rollback journal and no database's name: set journal_mode=WAL, or leave it out with --exclude")
	}
	return errors.New("its name is that of a temporary file or of one of holdfast's: rename it, or leave it out with --exclude")
}

func IsDatabase(path string) bool {
	found, _ := dbfile.Sniff(path)
	return found
}

// DatabasesIn returns the names of the databases under root, without the plain files. None of them may be open in this process.
func DatabasesIn(root string) []string {
	return DatabasesAmong(root, append(Candidates(root, true), Adopted(root)...))
}

// DatabasesAmong is DatabasesIn for some of the candidates.
func DatabasesAmong(root string, candidates []string) []string {
	return slices.DeleteFunc(candidates, func(name string) bool {
		path := filepath.Join(root, name)
		return !IsRegular(path) || !IsDatabase(path) || IsPlain(root, name) && !fileops.MayExist(MemberState(root, name)+StateSuffix)
	})
}

func IsRegular(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular()
}

// CatalogOf returns the path of a directory's catalog.
func CatalogOf(root string) string { return filepath.Join(root, HiddenDir, catalogName) }

// MemberState is the path from which the state directory of a directory's database takes its name.
func MemberState(root, name string) string {
	return filepath.Join(root, HiddenDir, MembersDir, fmt.Sprintf("%.12x", sha256.Sum256([]byte(name))))
}

// NameRecord is the file that has the name of a member for which NamesDatabase is false.
func NameRecord(root, name string) string {
	return filepath.Join(root, HiddenDir, namesDir, filepath.Base(MemberState(root, name)))
}

// Adopted returns the members that have a NameRecord.
func Adopted(root string) (names []string) {
	dir := filepath.Join(root, HiddenDir, namesDir)
	records, _ := os.ReadDir(dir) // most directories have none
	for _, record := range records {
		name, _ := os.ReadFile(filepath.Join(dir, record.Name()))
		if dbfile.ValidName(string(name)) && fileops.MayExist(MemberState(root, string(name))+StateSuffix) {
			names = append(names, string(name))
		}
	}
	return names
}
