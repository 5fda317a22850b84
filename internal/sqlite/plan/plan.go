// Package plan decides what happens to a host's database files. It is pure:
// package localfile observes a file, asks Next, carries out the step, and observes again.
// Every step may be repeated, so a crash between two steps needs no other recovery.
package plan

import "github.com/holdfast-db/holdfast/internal/sqlite/dbfile"

// Event is the reason for which a file may have to change.
type Event int

// The events.
const (
	Start  Event = iota // the process has started, and has not asked the bucket yet
	Lead                // the host has won its epoch
	Stop                // the primary has ended, and has closed the file
	Follow              // the file is not the newest state, so it is to be a standby's
	Repair              // a standby's file differs from what holdfast wrote
	Drop                // the primary has deleted this database of a directory
)

// Standbys says whether another host may take over.
type Standbys int

// The zero value is the safe one.
const (
	MayTakeOver Standbys = iota // one runs or has crashed, or their reports are unknown
	AllStopped                  // each has stopped cleanly
	NoStandby                   // no other host has reported
)

// Request is what the host knows about an event.
type Request struct {
	Event      Event
	Supervised bool // holdfast starts and stops the application
	Force      bool // a person has declared the file the newest state
	Standbys   Standbys

	// These describe a Stop.
	Yielding    bool // another host is taking over, or has the right to
	OtherWriter bool // another program keeps the file open for writing
	Watched     bool // the file was the primary's own until it was closed

	// Complete says that the stop before a Follow was reported to have lost nothing.
	Complete bool
}

// Seals reports whether a Stop ends with a sealed file. An application that holdfast does not
// supervise goes on through a restart, and a seal would leave its connections read-only for good.
func (r Request) Seals() bool {
	applicationRuns := !r.Supervised && r.OtherWriter
	return r.Yielding || r.Standbys == MayTakeOver && !applicationRuns
}

// LocksWriters reports whether a Stop seals whatever programs have the file open.
// The primary then keeps them from committing from its last upload until the seal.
func (r Request) LocksWriters() bool {
	r.OtherWriter = true
	return r.Seals()
}

// Role is what a file's saved state says that it is.
type Role int

// The roles.
const (
	Unmanaged Role = iota
	Primary
	Standby
	Discarded // a standby's file that waits to be overwritten
)

// Commits says whether a sealed file has commits that the history lacks.
type Commits int

// The findings of the step Assess.
const (
	Unassessed Commits = iota
	InHistory          // the file equals a position in the history
	None               // it holds nothing worth keeping
	Own                // it may have some, and people know that from the failover or the rollback
	Stray              // it may have some, and nobody knows
)

// File is what is known about one database file.
type File struct {
	Content dbfile.Content
	Role    Role

	Debris      bool // its path has journals without a file, or something that is no regular file
	Backup      bool // its header shows a copy that a person has put there
	SealAtStart bool // another host may have replaced this primary since it last ran
	Vouched     bool // a record says that it has no commits of its own, which only its seal can have kept true

	// These are the results of the request's earlier steps.
	Commits      Commits
	Kept         bool
	Checkpointed bool
}

// Step is one change to a file or to its saved state.
type Step string

// The steps.
const (
	Done       Step = ""
	Distrust   Step = "distrust"   // remove the record of Vouched
	Seal       Step = "seal"       // and record the upload that the file equals, if any
	Checkpoint Step = "checkpoint" // if no program has the file open
	Promote    Step = "promote"    // save that it is no standby's file any more
	Unseal     Step = "unseal"
	Assess     Step = "assess"     // find its Commits
	Keep       Step = "keep"       // copy it to a name of its own, and report it if it is Stray
	MoveAside  Step = "move aside" // the Debris
	Continue   Step = "continue"   // save it as a standby's file at its position
	Discard    Step = "discard"    // save it as Discarded
	Remove     Step = "remove"
)

// Next returns the next step for a file.
func Next(r Request, f File) Step {
	switch r.Event {
	case Start:
		return start(r, f)
	case Lead:
		return lead(f)
	case Stop:
		return stop(r, f)
	case Follow:
		if f.Role == Standby {
			return Done
		}
		return follow(f)
	case Repair:
		return follow(f)
	case Drop:
		return drop(f)
	}
	return Done
}

func (f File) isCopy() bool { return f.Role == Standby || f.Role == Discarded }

// seal returns Done once no program can write to the file.
func seal(f File) Step {
	switch {
	case f.Content != dbfile.Writable:
		return Done
	case f.Vouched:
		return Distrust
	}
	return Seal
}

func start(r Request, f File) Step {
	mayBeReplaced := f.Role == Primary && f.SealAtStart && r.Standbys != NoStandby && r.Supervised && !f.Backup
	if !r.Force && (f.isCopy() || mayBeReplaced) {
		return seal(f)
	}
	return Done
}

func lead(f File) Step {
	switch {
	case f.isCopy():
		return Promote
	case f.Content == dbfile.Sealed:
		return Unseal
	}
	return Done
}

func stop(r Request, f File) Step {
	switch {
	case !r.Seals():
		return Done
	case f.Content == dbfile.Writable:
		return seal(f)
	case f.Content == dbfile.Sealed && r.Watched && !f.Checkpointed: // another file would be mixed with this one's WAL
		return Checkpoint
	}
	return Done
}

// follow discards a file only after it is sealed, and its own commits have a copy.
func follow(f File) Step {
	mayHaveCommits := f.Commits == Own || f.Commits == Stray
	switch {
	case f.Debris:
		return MoveAside
	case f.Content == dbfile.Writable:
		return seal(f)
	case f.Role == Discarded:
		return Done
	case f.Content == dbfile.Missing, f.Content == dbfile.Empty:
		return Discard
	case f.Commits == Unassessed:
		return Assess
	case f.Commits == InHistory:
		return Continue
	case mayHaveCommits && !f.Kept:
		return Keep
	}
	return Discard
}

func drop(f File) Step {
	if !f.isCopy() || f.Content == dbfile.Missing || f.Content == dbfile.Writable {
		return Done
	}
	return Remove
}
