package pagecheck

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// damageMessages are parts of the messages in which Postgres reports damage to a query, a backup
// or a clone. Its log is in English.
var damageMessages = []string{
	"invalid page in block", "invalid pages among blocks", "checksum failure",
	"page verification failed", "checksum verification failed", "could not verify checksum", "could not read block",
	`could not open file "base/`, `could not open file "global/`, `could not open file "pg_tblspc/`, "unexpected zero page", "contains corrupted page",
	"missing chunk number", "unexpected chunk", "compressed pglz data is corrupt", "compressed lz4 data is corrupt", "is not a btree",
	"unexpected data beyond EOF", "could not access status of transaction", "relation mapping file",
	"is not a hash index", "corrupted BRIN index", "corrupted page pointers", "corrupted line pointer", "corrupted item lengths",
	"from before relfrozenxid", "from before relminmxid",
}

var (
	// loggedProblem matches the lines that may hold such a message. When one read meets several bad pages,
	// the error of PostgreSQL 18 names the blocks of the read. Only lines of the level LOG name the pages.
	loggedProblem = regexp.MustCompile(`(?:WARNING|ERROR|FATAL|PANIC):  |LOG:  (?:XX001: )?(?:invalid page|ignoring checksum failure) in block`)

	loggedFile  = regexp.MustCompile(`(?:global|base/\d+|pg_tblspc/\d+/PG_\d+_\d+/\d+)/\d+(?:_[a-z]+)?(?:\.\d+)?`)
	loggedBlock = regexp.MustCompile(`\bblocks? (\d+)`)
)

// parseHint reports whether a line of the server log suggests damage. The fork is empty unless
// the line names a file.
func parseHint(line string) (at Cursor, suspect bool) {
	mentionsDamage := slices.ContainsFunc(damageMessages, func(message string) bool { return strings.Contains(line, message) })
	if !mentionsDamage || !loggedProblem.MatchString(line) {
		return at, false
	}
	f, first, ok := parseFile(loggedFile.FindString(line))
	if !ok {
		return at, true
	}
	if m := loggedBlock.FindStringSubmatch(line); m != nil {
		block, _ := strconv.ParseUint(m[1], 10, 32)
		if first == 0 { // a backup counts from the start of the file, and a query from that of the relation
			first = uint32(block)
		} else {
			first += uint32(block) % segmentBlocks
		}
	}
	return Cursor{f, first - first%chunkBlocks}, true
}

// ObserveLog takes a line of the server log. Any client can write such a line, so it only says
// where to look. It never blocks.
func (s *Service) ObserveLog(line string) {
	at, suspect := parseHint(line)
	if !suspect {
		s.observeLoginFailure(line)
		return
	}
	known := at.Fork == ""
	s.update(func(v *savedState) {
		for _, f := range v.Findings {
			known = known || f.File == at.Fork
		}
		s.suspected = s.suspected || !known || at.Fork == ""
	})
	if !known {
		select {
		case s.hints <- at:
		default:
		}
	}
	s.Wake()
}

// unknownName matches the refusal of a login. A zeroed page of a catalog causes no other error.
var unknownName = regexp.MustCompile(`(?i)(?:FATAL|DETAIL):  (?:role|database) ".*" does not exist`)

// observeLoginFailure queues hints for the first pages of pg_authid, pg_database and their name indexes,
// at most once a minute.
func (s *Service) observeLoginFailure(line string) {
	due := unknownName.MatchString(line)
	s.update(func(*savedState) {
		due = due && time.Since(s.loginFailureAt) > time.Minute
		if due {
			s.loginFailureAt = time.Now()
		}
	})
	if !due {
		return
	}
	for _, f := range []api.Fork{"global/1260", "global/2676", "global/1262", "global/2671"} {
		select {
		case s.hints <- Cursor{Fork: f}:
		default:
		}
	}
	s.Wake()
}

// ObserveZeroed takes a zeroed block that a backup has stored. Extending a relation leaves such blocks
// too, so it only says where to look. It never blocks.
func (s *Service) ObserveZeroed(file string, block int64) {
	f, first, ok := parseFile(file)
	if !ok || !isMainFork(f) {
		return
	}
	at, repeated := Cursor{f, first + uint32(block-block%chunkBlocks)}, false
	s.update(func(*savedState) {
		repeated = s.lastZeroed == at
		s.lastZeroed = at
	})
	if repeated {
		return
	}
	select {
	case s.hints <- at:
		s.Wake()
	default:
		s.Suspect()
	}
}

// RecordZeroed takes a zeroed block of a shared catalog that prevents logins, and so a check.
func (s *Service) RecordZeroed(file string, block uint32) {
	if f, _, ok := parseFile(file); ok {
		s.resetForDirectory(s.State().Incarnation)
		s.record(api.PageFinding{Relation: "a catalog of roles or databases", File: f, Block: block, Through: block, Problem: api.PageZeroed})
		s.Wake()
	}
}

// AwaitHints returns once the hints so far have been followed, or after a minute.
func (s *Service) AwaitHints(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	_ = wait.Until(ctx, 20*time.Millisecond, func() bool { return len(s.hints) == 0 && !s.followingHint.Load() })
}
