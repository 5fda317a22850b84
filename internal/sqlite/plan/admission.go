package plan

import (
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Evidence is what is known about an existing file that is to become the primary.
type Evidence struct {
	Marker   dbfile.Marker
	WAL      dbfile.WALPosition // of the file
	Uploaded dbfile.WALPosition // of the last upload to the current epoch
	Current  *replica.Epoch
	Beat     replica.Heartbeat
	Node     string
	Force    bool
	Empty    bool // the file has no tables of its own
	Sealed   bool
	Locked   bool // another process has the write lock
	Backup   bool // the file was made by `.backup`, VACUUM INTO or Restore

	Overwritten bool // while this host had it open
}

// OwnEpoch reports whether this host began the current epoch.
func (e Evidence) OwnEpoch() bool { return e.Current != nil && e.Current.Node == e.Node }

type Verdict int

const (
	Admitted      Verdict = iota
	OtherDatabase         // the URL holds another database
	OtherURL              // the file was replicated somewhere else
	Superseded            // another primary has run since
	Truncated             // the file lost the end of its WAL, as in a power cut with synchronous=NORMAL
	unproven              // admitted only if its contents equal the replica's
	Undated               // likewise, but it may as well be newer, so only a person may give it up
	Overwritten           // like unproven, but it may mix a copy with later commits
)

// Admit decides whether a file contains everything that the bucket does.
func Admit(e Evidence) Verdict {
	marked := e.Marker.Database != ""
	if e.Current == nil || e.Current.Number == 0 {
		switch {
		case e.Force:
			return Admitted
		case marked:
			return OtherURL
		case e.Current == nil || e.WAL.Includes(e.Uploaded):
			return Admitted
		}
		return unproven
	}
	own := e.OwnEpoch()
	switch {
	case marked && e.Marker.Database != e.Current.Database:
		return OtherDatabase
	case e.Force:
		return Admitted
	case own && e.Beat.State == replica.Starting: // admitted once, then interrupted
		return Admitted
	case !marked:
		return OtherDatabase
	case e.Marker.Epoch < e.Current.Number:
		return Superseded
	case e.Overwritten:
		return Overwritten
	case e.Marker.Revision < e.Beat.Revision:
		return unproven
	case e.WAL.Includes(e.Uploaded):
		return Admitted
	case e.Uploaded.Includes(e.WAL):
		if own && !e.Beat.Complete {
			return Truncated
		}
		return unproven
	case e.Beat.Complete: // that stop raised the revision
		return Admitted
	case own && e.Backup: // it has the same revision until Litestream's next checkpoint
		return Undated
	case own:
		return Admitted
	}
	return unproven
}
