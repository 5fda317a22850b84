// Package dircheck finds files in a data directory that would break a start, a rewind or a base
// backup. It tests access with the calling thread's permissions and changes nothing.
package dircheck

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Severity says what a finding breaks. Each level includes the ones before it.
type Severity uint8

// The severities.
const (
	None         Severity = iota
	BreaksRewind          // pg_rewind cannot overwrite the file
	BreaksCopy            // other nodes cannot rewind or clone from this one
	BreaksServer          // Postgres itself needs the file
)

// Finding describes a file and how to fix it. The zero value means that nothing was found.
type Finding struct {
	Severity Severity
	Text     string
	Linked   bool // database files are behind a symbolic link
}

// Worse returns the more severe finding, or f if they are equal.
func (f Finding) Worse(g Finding) Finding {
	if g.Severity > f.Severity {
		return g
	}
	return f
}

// Tablespaces returns the links to dataDir's tablespaces.
func Tablespaces(dataDir string) (links []string) {
	dir := filepath.Join(dataDir, "pg_tblspc")
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if e.Type()&fs.ModeSymlink != 0 {
			links = append(links, filepath.Join(dir, e.Name()))
		}
	}
	return links
}

// serverDirs must exist in every data directory.
var serverDirs = []string{"base", "global", "pg_commit_ts", "pg_logical", "pg_multixact", "pg_notify", "pg_replslot", "pg_subtrans",
	"pg_tblspc", "pg_twophase", "pg_wal", "pg_xact"}

// Scan returns the worst finding in dataDir and its tablespaces. Unless deep is set, it does not
// enter subdirectories.
func Scan(dataDir string, deep bool) (worst Finding) {
	if info, err := os.Stat(dataDir); err == nil && info.Mode().Perm()&0o027 != 0 {
		return Finding{Severity: BreaksServer, Text: fmt.Sprintf("Postgres refuses to start because %s has mode %04o: run chmod 700 on it", dataDir, info.Mode().Perm())}
	}
	if f := check(dataDir, true, true); f.Severity != None {
		return f
	}
	needed := map[string]bool{"PG_VERSION": true, "postmaster.opts": true}
	for _, name := range serverDirs {
		needed[name] = true
		if _, err := os.Stat(filepath.Join(dataDir, name)); errors.Is(err, fs.ErrNotExist) {
			return Finding{Severity: BreaksServer, Text: filepath.Join(dataDir, name) + " is missing: restore it, or rebuild this node with `holdfast reinit`"}
		}
	}
	entries, _ := os.ReadDir(dataDir)
	for _, e := range entries {
		isDir := e.IsDir() || e.Name() == "pg_wal"
		path := filepath.Join(dataDir, e.Name())
		if data := postgres.HoldsData(e.Name()); data && e.Type()&fs.ModeSymlink != 0 {
			worst = worst.Worse(linked(path))
		} else if isDir || e.Type().IsRegular() {
			worst = worst.Worse(walk(path, isDir, needed[e.Name()], deep, data && e.Name() != "pg_tblspc"))
		}
	}
	for _, link := range Tablespaces(dataDir) {
		worst = worst.Worse(scanTablespace(link, deep))
	}
	return worst
}

func scanTablespace(link string, deep bool) Finding {
	entries, err := os.ReadDir(link)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "PG_") {
			return walk(filepath.Join(link, e.Name()), true, true, deep, true)
		}
	}
	target, linkErr := os.Readlink(link)
	if linkErr != nil { // just dropped
		return Finding{}
	}
	cause := cmp.Or(errors.Unwrap(err), errors.New("it is empty"))
	return Finding{Severity: BreaksServer, Text: fmt.Sprintf("tablespace directory %s is unavailable (%v): mount or restore it", target, cause)}
}

func linked(path string) Finding {
	return Finding{Severity: BreaksCopy, Linked: true,
		Text: path + " is a symbolic link, which backups and clones skip: move the files back, and use a tablespace for another disk"}
}

// walk checks path and what is below it. data says whether that is part of the database.
func walk(path string, isDir, needed, deep, data bool) Finding {
	worst := check(path, isDir, needed)
	if !isDir || !deep || worst.Severity != None {
		return worst
	}
	entries, _ := os.ReadDir(path)
	for _, e := range entries {
		if data && e.Type()&fs.ModeSymlink != 0 && !strings.HasPrefix(e.Name(), "pgsql_tmp") {
			worst = worst.Worse(linked(filepath.Join(path, e.Name())))
		} else if e.Name() != "lost+found" && (e.IsDir() || e.Type().IsRegular()) { // pg_wal may be a mount point
			worst = worst.Worse(walk(filepath.Join(path, e.Name()), e.IsDir(), needed, deep, data))
		}
	}
	return worst
}

// check tests one path. needed says whether Postgres uses it.
func check(path string, isDir, needed bool) Finding {
	read := uint32(unix.R_OK)
	if isDir {
		read |= unix.X_OK
	}
	err := unix.Faccessat(unix.AT_FDCWD, path, read|unix.W_OK, unix.AT_EACCESS)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return Finding{}
	}
	verb, severity := "write", BreaksRewind
	if unix.Faccessat(unix.AT_FDCWD, path, read, unix.AT_EACCESS) != nil {
		verb, severity = "read", BreaksCopy
	}
	text := fmt.Sprintf("Postgres cannot %s %s (%v)", verb, path, err)
	if needed {
		return Finding{Severity: BreaksServer, Text: text + ": fix its owner and mode"}
	}
	return Finding{Severity: severity, Text: text + ", which breaks rebuilding a standby: fix its owner and mode, or move it out of the data directory"}
}
