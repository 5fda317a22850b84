package restore

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A File is the storage of a table or an index.
type File struct{ Database, Number uint32 }

// ScratchCopy is a running, promoted server on a copy that is only there to be read.
type ScratchCopy struct {
	*localpg.Server
	Install    localpg.Install
	LastCommit time.Time
	Losses     archiveapi.Losses
	// Omitted are the files that were not restored. They read as empty tables, without an error.
	Omitted map[File]bool
}

// relationFile matches a segment of a main fork, in the data directory or in a tablespace.
var relationFile = regexp.MustCompile(`^(?:base|PG_[^/]+)/(\d+)/(\d+)(?:\.\d+)?$`)

const (
	firstUserFile = 16384
	// smallFile is the size below which leaving a file out saves nothing. Every sequence is smaller.
	smallFile = 256 << 10
)

// Scratch restores to o.Target, and starts an isolated server there. It leaves out the large files
// that omit chooses; omit may be nil. The copy is never flushed, and its configuration keeps any other
// server from starting on it. The caller kills the server, and removes o.Dir and its tablespaces.
func Scratch(ctx context.Context, a *archive.Archive, o Options, omit func(File) bool) (*ScratchCopy, error) {
	c := &ScratchCopy{Omitted: map[File]bool{}}
	var mu sync.Mutex
	o.omit = func(e pagelist.Entry) bool {
		file, isRelation := parseRelationFile(e.Name)
		if omit == nil || !isRelation || e.Size < smallFile || !omit(file) {
			return false
		}
		mu.Lock()
		defer mu.Unlock()
		c.Omitted[file] = true
		return true
	}
	r, err := execute(ctx, a, o, func(j *job) []step {
		c.Install = j.install
		return []step{j.claim, j.extract, j.completeDirs, j.recover, j.markScratch}
	})
	if errors.Is(err, ErrRecovery) && len(c.Omitted) > 0 { // a record needed the contents of such a file
		return Scratch(ctx, a, o, nil)
	}
	if err != nil {
		return nil, err
	}
	c.LastCommit, c.Losses = r.LastCommit, r.Losses
	c.Server, err = c.Install.Start(ctx, r.Dir, "fsync=off", "full_page_writes=off", "wal_buffers=-1", "log_min_messages=fatal", "log_min_error_statement=panic",
		"data_directory="+r.Dir)
	if err != nil {
		return nil, fmt.Errorf("start a server on the copy: %w", err)
	}
	return c, c.AwaitReady()
}

// markScratch names a data directory that does not exist. Only Scratch overrides that.
func (j *job) markScratch(context.Context) error {
	return j.appendSettings(mainConf, map[string]string{"data_directory": "/nonexistent/this-copy-is-partial"})
}

func parseRelationFile(name string) (File, bool) {
	m := relationFile.FindStringSubmatch(name)
	if m == nil {
		return File{}, false
	}
	database, _ := strconv.ParseUint(m[1], 10, 32) // the pattern has checked both
	number, _ := strconv.ParseUint(m[2], 10, 32)
	return File{uint32(database), uint32(number)}, number >= firstUserFile
}

// Records visits the archived records from the page of start to end, until visit returns false.
func Records(ctx context.Context, c *archive.Catalog, start, end xlog.LSN, progress archive.ProgressFunc, visit func(xlog.Record) bool) error {
	p := planner{Options: Options{Progress: progress}, catalog: c}
	return p.scan(ctx, start, end, visit)
}
