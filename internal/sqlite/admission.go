package sqlite

import (
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// evidence is what is known about an existing file that is to become the primary.
type evidence struct {
	marker   dbfile.Marker
	wal      dbfile.WALPosition // of the file
	uploaded dbfile.WALPosition // of the last upload to the current epoch
	current  *replica.Epoch
	beat     replica.Heartbeat
	node     string
	force    bool
	empty    bool // the file has no tables of its own
	sealed   bool
	locked   bool // another process has the write lock
	backup   bool // the file was made by `.backup`, VACUUM INTO or Restore

	overwritten bool // while this host had it open
}

// ownEpoch reports whether this host began the current epoch.
func (e evidence) ownEpoch() bool { return e.current != nil && e.current.Node == e.node }

type verdict int

const (
	admitted      verdict = iota
	otherDatabase         // the URL holds another database
	otherURL              // the file was replicated somewhere else
	superseded            // another primary has run since
	truncated             // the file lost the end of its WAL, as in a power cut with synchronous=NORMAL
	unproven              // admitted only if its contents equal the replica's
	undated               // likewise, but it may as well be newer, so only a person may give it up
	overwritten           // like unproven, but it may mix a copy with later commits
)

// admit decides whether a file contains everything that the bucket does.
func admit(e evidence) verdict {
	marked := e.marker.Database != ""
	if e.current == nil || e.current.Number == 0 {
		switch {
		case e.force:
			return admitted
		case marked:
			return otherURL
		case e.current == nil || e.wal.Includes(e.uploaded):
			return admitted
		}
		return unproven
	}
	own := e.ownEpoch()
	switch {
	case marked && e.marker.Database != e.current.Database:
		return otherDatabase
	case e.force:
		return admitted
	case own && e.beat.State == replica.Starting: // admitted once, then interrupted
		return admitted
	case !marked:
		return otherDatabase
	case e.marker.Epoch < e.current.Number:
		return superseded
	case e.overwritten:
		return overwritten
	case e.marker.Revision < e.beat.Revision:
		return unproven
	case e.wal.Includes(e.uploaded):
		return admitted
	case e.uploaded.Includes(e.wal):
		if own && !e.beat.Complete {
			return truncated
		}
		return unproven
	case e.beat.Complete: // that stop raised the revision
		return admitted
	case own && e.backup: // it has the same revision until Litestream's next checkpoint
		return undated
	case own:
		return admitted
	}
	return unproven
}
