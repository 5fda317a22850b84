//go:build linux

package pgimport

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/check"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/cutover"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// The types of the parts that a Request or a Reply carries.
type (
	Spec     = state.Spec
	Phase    = state.Phase
	Report   = report.Report
	Obstacle = report.Obstacle
	Failure  = report.Failure
)

// The phases and kinds of failure that callers test for. Packages state and report describe them.
const (
	PhaseNone      = state.PhaseNone
	PhaseStreaming = state.PhaseStreaming
	PhaseCopied    = state.PhaseCopied
	PhaseDone      = state.PhaseDone
	PhaseAborted   = state.PhaseAborted
	PhaseFailed    = state.PhaseFailed

	Refused    = report.Refused
	Mismatched = report.Mismatched
)

// LossNames returns the names of what an import may omit, by which a user accepts that.
func LossNames() []string { return cutover.OmissionNames() }

// Path takes a Request on the admin socket and between agents.
const Path = "/import"

// Op is the kind of a Request.
type Op string

// The operations. Verify and Switch only begin a Job.
const (
	OpCheck    Op = "check"
	OpStart    Op = "start"
	OpStatus   Op = "status"
	OpProgress Op = "progress" // a status that contacts no server
	OpVerify   Op = "verify"   // the slow part of a cutover, while the source takes writes
	OpSwitch   Op = "switch"   // the part of a cutover that stops writes
	OpCancel   Op = "cancel"
	OpAbort    Op = "abort"
	OpProbe    Op = "probe" // from the primary to each member
	OpKey      Op = "key"   // likewise: store Key under the ID in Token, or return the key with that ID
)

// Request is a command for the primary's Runner.
type Request struct {
	Version   int           `json:"version"`
	Op        Op            `json:"op"`
	Spec      Spec          `json:"spec,omitzero"`
	Token     string        `json:"token,omitempty"` // ties the jobs of one cutover together, or the repeated requests for one check
	Timeout   time.Duration `json:"timeout,omitempty"`
	Force     bool          `json:"force,omitempty"`
	Needs     *check.Needs  `json:"needs,omitempty"`
	Key       []byte        `json:"key,omitempty"`
	Forwarded bool          `json:"forwarded,omitempty"`

	AllowSuperusers []string `json:"allow_superusers,omitempty"` // whose sessions may stay during a cutover
	AcceptLoss      []string `json:"accept_loss,omitempty"`      // of LossNames
}

// Reply answers a Request.
type Reply struct {
	Failure *Failure          `json:"failure,omitempty"`
	Report  *Report           `json:"report,omitempty"` // absent if start found its import under way
	Status  Status            `json:"status,omitzero"`
	Job     Job               `json:"job,omitzero"`
	Settled bool              `json:"settled,omitempty"` // no job runs, and no commit of unknown outcome can change the phase
	Member  check.MemberFacts `json:"member,omitzero"`
	Key     []byte            `json:"key,omitempty"`
}

// Job is the latest verification or switch on this primary, or a check that has no report yet.
type Job struct {
	Op       Op       `json:"op"`
	Token    string   `json:"token"`
	Running  bool     `json:"running"`
	Failure  *Failure `json:"failure,omitempty"`
	Reopened bool     `json:"reopened,omitempty"` // a failed switch has reopened the source
	Tables   int      `json:"tables,omitempty"`   // compared and found equal
	GapMS    float64  `json:"gap_ms,omitempty"`   // from closing the source to opening the target
}

// Status is the output of `holdfast import status --json`. What is unknown is omitted.
type Status struct {
	Version  int       `json:"version"`
	Phase    Phase     `json:"phase"`
	Step     string    `json:"step,omitempty"` // for people
	Source   string    `json:"source,omitempty"`
	Database string    `json:"database,omitempty"`
	Offline  bool      `json:"offline,omitempty"`
	Started  time.Time `json:"started,omitzero"`
	Opened   time.Time `json:"opened,omitzero"`

	Ready    bool     `json:"ready"`
	Blockers []string `json:"blockers,omitempty"` // why a finished copy is not ready

	SourceBytes      int64    `json:"source_bytes,omitempty"`
	DumpBytes        *int64   `json:"dump_bytes,omitempty"`
	CopiedBytes      *int64   `json:"copied_bytes,omitempty"`
	LagBytes         *int64   `json:"lag_bytes,omitempty"`
	LagSeconds       *float64 `json:"lag_seconds,omitempty"`
	RetainedWALBytes *int64   `json:"retained_wal_bytes,omitempty"`

	Error      string `json:"error,omitempty"`
	ApplyError string `json:"apply_error,omitempty"`
	Restarted  string `json:"restarted,omitempty"` // why the copy last started over

	RolesWithoutPassword []string `json:"roles_without_password,omitempty"`
	Notes                []string `json:"notes,omitempty"`
	ReopenSQL            []string `json:"reopen_sql,omitempty"`  // reopens the source while it may be closed
	CleanupSQL           []string `json:"cleanup_sql,omitempty"` // removes what is left on the source
}

// Default limits for the time without writes.
const (
	defaultTimeout        = 10 * time.Second
	defaultOfflineTimeout = time.Hour
)
