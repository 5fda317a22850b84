//go:build linux

// Package pgimport moves one database from another PostgreSQL server into the cluster.
//
// The primary's agent runs the import with a Runner, and commands reach it through a Client.
// DESIGN.md explains why no row can be lost.
package pgimport

import (
	"encoding/json"
	"fmt"
	"regexp"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
)

// Phase is the stored position of an import. Scripts rely on these names.
type Phase string

// The phases. Each can be resumed from its beginning by any primary.
const (
	PhaseNone      Phase = "none"
	PhaseCopying   Phase = "copying"
	PhaseStreaming Phase = "streaming"
	PhaseCopied    Phase = "copied"  // an offline import that waits for its cutover
	PhaseCutover   Phase = "cutover" // the source may be closed, and the target is not open
	PhaseCleanup   Phase = "cleanup" // the target is open
	PhaseDone      Phase = "done"
	PhaseAborting  Phase = "aborting"
	PhaseAborted   Phase = "aborted"
	PhaseFailed    Phase = "failed" // aborted by the agent
)

// Active reports whether the agent has work to do.
func (p Phase) Active() bool {
	return p != PhaseNone && p != PhaseDone && p != PhaseAborted && p != PhaseFailed
}

// Opened reports whether the cutover has happened.
func (p Phase) Opened() bool { return p == PhaseCleanup || p == PhaseDone }

// formatVersion is the version of state, Request and Status.
const formatVersion = 1

// Spec is what the user asked for.
type Spec struct {
	Source   conninfo.Info `json:"source"`
	Database string        `json:"database"` // in this cluster
	Offline  bool          `json:"offline,omitempty"`
	Jobs     int           `json:"jobs"`

	ExcludeSchemas []string `json:"exclude_schemas,omitempty"`
}

// state is stored in the cluster's postgres database, so it shares the WAL history of the imported rows.
type state struct {
	Version int       `json:"version"`
	ID      string    `json:"id"`
	Cluster string    `json:"cluster"` // a restored copy under another name must not touch the source
	Phase   Phase     `json:"phase"`
	Started time.Time `json:"started"`
	Spec
	Identity    string `json:"identity"` // of the source database
	SourceBytes int64  `json:"source_bytes"`
	// ClosedLimit is the connection limit of the closed source: 1 if there is no other way back in.
	ClosedLimit int `json:"closed_limit,omitempty"`

	Failures  int    `json:"failures,omitempty"` // copies that failed or lost their slot
	Restarted string `json:"restarted,omitempty"`
	Failure   string `json:"failure,omitempty"` // why the agent gave up

	Roles       []string `json:"roles,omitempty"`        // created by this import
	KeptRoles   []string `json:"kept_roles,omitempty"`   // those that an abort could not drop
	Logins      []string `json:"logins,omitempty"`       // the source's roles that may log in with a password
	PlacedOID   uint32   `json:"placed_oid,omitempty"`   // the copy, once it has its final name
	ReplacedOID uint32   `json:"replaced_oid,omitempty"` // the empty database that had that name

	// KeptSalts has, by role, the salts of the cluster's own passwords at the start. See judgePasswords.
	KeptSalts map[string]string `json:"kept_salts,omitempty"`

	Subscribed  bool `json:"subscribed,omitempty"`
	Unpublished bool `json:"unpublished,omitempty"` // the cutover has dropped the publication

	Baseline baseline `json:"baseline,omitempty"`
	Notes    []string `json:"notes,omitempty"`
	Mismatch []string `json:"mismatch,omitempty"` // tables that failed the last comparison

	Fence        *fence    `json:"fence,omitempty"` // stored before the source is closed
	Opened       time.Time `json:"opened,omitzero"`
	CronJobs     []int64   `json:"cron_jobs,omitempty"`      // to activate once the target is open
	IdleCronJobs []int64   `json:"idle_cron_jobs,omitempty"` // only to point at the target
	Forced       bool      `json:"forced,omitempty"`         // finish even if the source cannot be cleaned
	Leftovers    []string  `json:"leftovers,omitempty"`      // statements for the user to run on the source
}

// name is that of the slot, publication, subscription, sessions and temporary database.
func (s state) name() string { return "holdfast_import_" + s.ID }

func (s state) replacedName() string { return s.name() + "_replaced" }

// waitingPhase is the phase between the copy and the cutover.
func (s state) waitingPhase() Phase {
	if s.Offline {
		return PhaseCopied
	}
	return PhaseStreaming
}

// finish enters a final phase and forgets the credentials.
func (s *state) finish(phase Phase) {
	s.Phase, s.Source.Password, s.Source.Files, s.Baseline = phase, "", nil, nil
}

// revision counts the additions to formatVersion that older agents would silently ignore.
const revision = 1

// open enters the phase cleanup, and records the pg_cron jobs that the cleanup must point at the target.
func (s *state) open(activeJobs, idleJobs []int64) {
	s.Phase, s.CronJobs, s.IdleCronJobs, s.Opened = PhaseCleanup, activeJobs, idleJobs, time.Now().UTC().Truncate(time.Second)
	if missing := s.Baseline.missing(); len(missing) > 0 {
		s.Notes = union(s.Notes, []string{missingNote(missing)})
	}
	s.Baseline = nil
}

// aborted returns the state after an abort. It never leads to dropping a database that was opened.
func (s state) aborted(force bool) (state, error) {
	switch {
	case s.Phase == PhaseCleanup && force:
		s.Forced = true
	case s.Phase.Opened():
		return s, refuse("the cutover is done and database %s may have new writes, so nothing was changed; `holdfast import status` shows how to go back", s.Database)
	case s.Phase.Active():
		s.Phase, s.Forced, s.Failure = PhaseAborting, s.Forced || force, ""
	case s.Phase == PhaseFailed:
		s.Phase, s.Failure = PhaseAborted, ""
	}
	return s, nil
}

// maxFailures keeps an import that cannot succeed from dumping the source again and again.
const maxFailures = 3

func (s *state) startOver(reason string) {
	if s.Phase == PhaseCutover || s.Phase.Opened() { // the source must be reopened first, or is no longer needed
		return
	}
	s.Phase, s.Restarted, s.Baseline, s.Mismatch, s.Subscribed = PhaseCopying, reason, nil, nil, false
	if s.Failures++; s.Failures >= maxFailures {
		s.Phase, s.Failure = PhaseAborting, fmt.Sprintf("gave up after %d attempts: %s", s.Failures, reason)
	}
}

// startOver is an error after which the copy must be made again.
type startOver struct{ reason string }

func (e *startOver) Error() string { return e.reason }

// giveUp is an error that another attempt would repeat. It ends the import.
type giveUp struct{ reason string }

func (e *giveUp) Error() string { return e.reason }

// fence holds the source database's settings from before it was closed.
type fence struct {
	ConnectionLimit int    `json:"connection_limit"`
	ReadOnly        string `json:"read_only,omitempty"` // default_transaction_read_only, if the database sets it
}

func (f fence) reopenStatements(database string) []string {
	alter := "ALTER DATABASE " + ident(database)
	readOnly := alter + " RESET default_transaction_read_only"
	if f.ReadOnly != "" {
		readOnly = alter + " SET default_transaction_read_only = " + literal(f.ReadOnly)
	}
	return []string{fmt.Sprintf("%s CONNECTION LIMIT %d", alter, f.ConnectionLimit), readOnly}
}

// isImportName matches what state.name returns.
var isImportName = regexp.MustCompile(`^holdfast_import_[a-z2-7]{8}$`).MatchString

func decodeState(document []byte) (s state, err error) {
	if err = json.Unmarshal(document, &s); err == nil && s.Version != formatVersion {
		err = fmt.Errorf("it has format %d: upgrade holdfast on this node", s.Version)
	}
	return s, err
}
