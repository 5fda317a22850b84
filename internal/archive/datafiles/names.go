package datafiles

import (
	"math"
	"path"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// segmentBlocks is the number of pages in each file of a fork but the last.
const segmentBlocks = 131072

// Fork says which part of a relation a file holds.
type Fork uint8

// The forks.
const (
	NoFork   Fork = iota // the file belongs to no relation
	MainFork             // the rows or the index entries
	MapFork              // the free space map or the visibility map
	InitFork             // the empty state of an unlogged relation
)

// parseOID accepts a number only as PostgreSQL writes it, so that no two names give the same one.
func parseOID(text string) (uint32, bool) {
	if text == "" || text[0] < '1' || text[0] > '9' {
		return 0, false
	}
	n, err := strconv.ParseUint(text, 10, 32)
	return uint32(n), err == nil
}

// parseTablespaceDir returns the tablespace of a directory that holds databases.
func parseTablespaceDir(dir, version string) (oid uint32, ok bool) {
	if dir == "base" {
		return xlog.DefaultTablespace, true
	}
	parts := strings.Split(dir, "/")
	if len(parts) != 3 || parts[0] != "pg_tblspc" || parts[2] != version {
		return 0, false
	}
	return parseOID(parts[1])
}

// parseDatabaseDir returns the tablespace and the database of a directory that holds relations.
func parseDatabaseDir(dir, version string) (xlog.Relation, bool) {
	if dir == "global" {
		return xlog.Relation{Tablespace: xlog.GlobalTablespace}, true
	}
	tablespace, inTablespace := parseTablespaceDir(path.Dir(dir), version)
	database, ok := parseOID(path.Base(dir))
	return xlog.Relation{Tablespace: tablespace, Database: database}, inTablespace && ok
}

// relationName is what a name such as 16384_vm or t3_16384.1 says. It is zero for any other file.
type relationName struct {
	number     uint32
	fork       Fork
	firstBlock uint32
	temporary  bool
}

var forkSuffixes = map[string]Fork{"fsm": MapFork, "vm": MapFork, "init": InitFork}

func parseRelationName(name string) (r relationName) {
	if rest, ok := strings.CutPrefix(name, "t"); ok {
		backend, rest, _ := strings.Cut(rest, "_")
		if _, err := strconv.ParseUint(backend, 10, 32); err != nil {
			return relationName{}
		}
		name, r.temporary = rest, true
	}
	name, suffix, isLater := strings.Cut(name, ".")
	segment, ok := parseOID(suffix)
	if isLater && (!ok || segment >= math.MaxUint32/segmentBlocks) {
		return relationName{}
	}
	name, suffix, hasFork := strings.Cut(name, "_")
	r.fork, r.firstBlock = MainFork, segment*segmentBlocks
	if hasFork {
		r.fork = forkSuffixes[suffix]
	}
	r.number, ok = parseOID(name)
	if !ok || r.fork == NoFork {
		return relationName{}
	}
	return r
}
