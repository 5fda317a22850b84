package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// PathRollback takes a RollbackRequest, on the admin socket and between agents.
const PathRollback = "/rollback"

// RollbackOp is the kind of a RollbackRequest.
type RollbackOp string

// The operations. The primary answers the first seven, in this order.
const (
	RollbackLocate   RollbackOp = "locate"
	RollbackRestore  RollbackOp = "restore" // start the members' restores, or report on them
	RollbackPreview  RollbackOp = "preview"
	RollbackStart    RollbackOp = "start"
	RollbackPrepared RollbackOp = "prepared" // list the prepared transactions that have returned
	RollbackFinish   RollbackOp = "finish"   // the command has printed the outcome
	RollbackDiscard  RollbackOp = "discard"  // in place of RollbackStart

	RollbackRestoreMember RollbackOp = "restore-member"
	RollbackConfirmMember RollbackOp = "confirm-member" // check the copy just before writes stop
	RollbackCarryMember   RollbackOp = "carry-member"   // store the logins and sequences to carry forward
	RollbackDiscardMember RollbackOp = "discard-member"
)

// RollbackRequest is a step of `holdfast cluster rollback`.
type RollbackRequest struct {
	Op        RollbackOp `json:"op"`
	Forwarded bool       `json:"forwarded,omitempty"`

	// For RollbackLocate.
	Target   archiveapi.Target `json:"target,omitzero"`
	Timeline cluster.Timeline  `json:"timeline,omitempty"`
	Backup   string            `json:"backup,omitempty"`
	// AgeIdentity is the private key of an encrypted archive. No agent stores it.
	AgeIdentity []byte `json:"age_identity,omitempty"`

	Location archiveapi.Location `json:"location,omitzero"`
	Attempt  string              `json:"attempt,omitempty"` // a member repeats a failed restore only for another one

	// OldValues leaves passwords, logins and sequences as they were at the target.
	OldValues bool            `json:"old_values,omitempty"`
	Carried   json.RawMessage `json:"carried,omitempty"` // for RollbackCarryMember

	// For RollbackStart, from the preview.
	Copy  cluster.Incarnation `json:"copy,omitempty"`
	Typed string              `json:"typed,omitempty"`
	// Since is that of the last rollback at the preview, or for RollbackFinish that of the finished one.
	Since uint64 `json:"since,omitempty"`
}

// RollbackReply answers a RollbackRequest.
type RollbackReply struct {
	Error   string      `json:"error,omitempty"`
	Kind    FailureKind `json:"error_kind,omitempty"`
	Unknown bool        `json:"unknown,omitempty"` // the request may have had its effect despite Error

	Location archiveapi.Location `json:"location,omitzero"`
	Members  []RollbackMember    `json:"members,omitempty"` // the primary comes first
	Preview  Preview             `json:"preview,omitzero"`
	Since    uint64              `json:"since,omitempty"` // of the last rollback

	Prepared   []PreparedTransaction `json:"prepared,omitempty"`
	NotCarried []string              `json:"not_carried,omitempty"` // with Prepared, as far as this agent process knows
}

// PreparedTransaction was prepared for two-phase commit at a rollback's target, and holds its locks again.
type PreparedTransaction struct {
	Database string    `json:"database"`
	GID      string    `json:"gid"`
	Prepared time.Time `json:"prepared"`
	Commit   string    `json:"commit_sql"`
	Rollback string    `json:"rollback_sql"`
}

// RollbackMember is the state of one member's restored copy.
type RollbackMember struct {
	Node        string               `json:"node"`
	Needed      bool                 `json:"needed"` // see change.NeedsCopy
	Unreachable bool                 `json:"unreachable,omitempty"`
	Error       string               `json:"error,omitempty"`
	Kind        FailureKind          `json:"error_kind,omitempty"`
	Progress    *archiveapi.Progress `json:"progress,omitempty"` // while it restores
	Copy        *RestoredCopy        `json:"copy,omitempty"`
	CanCarry    bool                 `json:"can_carry,omitempty"` // with a confirmed copy; 1.1 cannot
}

// Preview is the primary's copy as a user can inspect it.
type Preview struct {
	Node      string  `json:"node"`
	SocketDir string  `json:"socket_directory,omitempty"` // of a read-only server on port 5432
	Error     string  `json:"error,omitempty"`            // why there is none, or Changes is incomplete
	Changes   Changes `json:"changes"`

	// LockedIn lists the databases in which a transaction that was open at the target has locked a table.
	LockedIn []string `json:"locked_tables_in,omitempty"`
}

// Changes is what a rollback changes apart from tables.
type Changes struct {
	RolesRemoved         []string `json:"roles_removed,omitempty"`
	RolesRestored        []string `json:"roles_restored,omitempty"`
	PasswordsReverted    []string `json:"passwords_reverted,omitempty"`
	RightsReverted       []string `json:"rights_reverted,omitempty"` // roles with other attributes or memberships
	DatabasesRemoved     []string `json:"databases_removed,omitempty"`
	DatabasesRestored    []string `json:"databases_restored,omitempty"`
	UnloggedTables       []string `json:"unlogged_tables_emptied,omitempty"`
	LogicalSlots         []string `json:"logical_slots_dropped,omitempty"`
	PhysicalSlots        []string `json:"physical_slots_dropped,omitempty"` // the users' own
	Subscriptions        []string `json:"subscriptions,omitempty"`          // of the copy
	SubscriptionsRemoved []string `json:"subscriptions_removed,omitempty"`

	// CarriesForward means that passwords, LOGIN, VALID UNTIL and sequences keep their present values.
	CarriesForward      bool     `json:"carries_forward,omitempty"`
	LoginsCarried       []string `json:"logins_carried,omitempty"`        // the roles for which that makes a difference
	LoginsDisabled      []string `json:"logins_disabled,omitempty"`       // of RolesRestored
	SequencesNotCarried []string `json:"sequences_not_carried,omitempty"` // each with the reason
}

// Rollback is the running or the last rollback in a Status.
type Rollback struct {
	Phase    cluster.RollbackPhase `json:"phase"`
	Since    uint64                `json:"since"`  // the version of the cluster state that began it
	Target   string                `json:"target"` // the command's flags
	Reason   string                `json:"reason,omitempty"`
	To       Position              `json:"to"`
	GivenUp  *Position             `json:"given_up,omitempty"` // the end of the old history
	Reported bool                  `json:"reported,omitempty"` // the command has printed the outcome
	Ended    time.Time             `json:"ended,omitzero"`     // when writes opened
}

// Position is the end of a history.
type Position struct {
	Timeline   uint32    `json:"timeline"`
	LSN        string    `json:"lsn"`
	LastCommit time.Time `json:"last_commit,omitzero"`
}

// PositionOf converts p.
func PositionOf(p cluster.Point) Position {
	out := Position{Timeline: uint32(p.Timeline), LSN: lsn(p.End)}
	if p.LastCommit != 0 {
		out.LastCommit = time.UnixMicro(p.LastCommit).UTC()
	}
	return out
}

func (p Position) String() string {
	if p.LastCommit.IsZero() {
		return fmt.Sprintf("LSN %s of timeline %d", p.LSN, p.Timeline)
	}
	return fmt.Sprintf("the commit of %s (timeline %d, LSN %s)", p.LastCommit.Local().Format(archiveapi.TimeFormat), p.Timeline, p.LSN)
}

func rollbackOf(b cluster.Rollback) *Rollback {
	if b.Phase == "" {
		return nil
	}
	out := &Rollback{Phase: b.Phase, Since: b.Since, Target: b.Target, Reason: b.Reason, To: PositionOf(b.To), Reported: b.Reported}
	if b.Committed() {
		out.GivenUp = new(PositionOf(b.GivenUp))
	}
	if b.Ended != 0 {
		out.Ended = time.Unix(b.Ended, 0).UTC()
	}
	return out
}

// Active reports whether a rollback is in progress.
func (b *Rollback) Active() bool { return b != nil && cluster.Rollback{Phase: b.Phase}.Active() }

// EndedWithin reports whether a rollback has given up commits, and opened for writes less than age ago.
func (b *Rollback) EndedWithin(age time.Duration, now time.Time) bool {
	return b != nil && b.Phase == cluster.RollbackDone && b.GivenUp != nil && now.Sub(b.Ended) < age
}

// Outcome describes a rollback that is done.
func (b *Rollback) Outcome() string {
	return fmt.Sprintf("at %s, the cluster was rolled back to %s, and gave up the commits until %s",
		b.Ended.Local().Format(time.DateTime+" MST"), b.To, b.GivenUp)
}

// RollbackNotes describes the last rollback for a week.
func RollbackNotes(s Status, now time.Time) []string {
	b := s.Rollback
	if !b.EndedWithin(7*24*time.Hour, now) {
		return nil
	}
	return []string{fmt.Sprintf("%s: read them with `holdfast branch create given-up-%d --timeline %[2]d`", b.Outcome(), b.GivenUp.Timeline)}
}

// Activity says what an active rollback is doing.
func (b *Rollback) Activity() string {
	if b.Phase == cluster.RollbackStopping {
		return "stopping writes, and archiving the last commits"
	}
	return "starting the restored state"
}

// describeRollback reports whether a rollback explains why clients are rejected.
func (s *Status) describeRollback() (explains bool) {
	if !s.Rollback.Active() {
		return false
	}
	s.Waiting = append(s.Waiting, fmt.Sprintf("rolling back to %s: %s", s.Rollback.To, s.Rollback.Activity()))
	return s.Rollback.Phase == cluster.RollbackStopping && s.Majority()
}

// RestoredCopyNotes names the members whose disks hold a copy that no rollback uses yet.
func RestoredCopyNotes(s Status) []string {
	var names []string
	for _, m := range s.Members {
		if !m.RestoredCopy.IsZero() {
			names = append(names, m.Node)
		}
	}
	if names == nil || s.Rollback.Active() {
		return nil
	}
	return []string{"a restored copy for a rollback takes disk space on " + strings.Join(names, ", ") + " for up to a day: remove it with `holdfast cluster rollback --abort`"}
}

// FailureKind classifies the error of a restore for another process. The values travel between agents.
type FailureKind string

// The kinds. Any other error has none.
const (
	FailureDamage  FailureKind = "damage"  // of the archive
	FailureInvalid FailureKind = "invalid" // the target or the key
	FailureNoSpace FailureKind = "no-space"
	FailureOutage  FailureKind = "outage" // any other error of a worker
)

// RestoredCopy describes a complete copy.
type RestoredCopy struct {
	Format      int                 `json:"format"`
	Incarnation cluster.Incarnation `json:"incarnation"`
	Made        time.Time           `json:"made"`
	Version     uint64              `json:"version"` // of the cluster state then

	Backup   string           `json:"backup"`
	Stop     cluster.LSN      `json:"stop_lsn"` // that was asked for; after a WAL switch, End is later
	End      cluster.Point    `json:"end"`
	History  []cluster.Branch `json:"history"`
	Limits   wal.Limits       `json:"limits"` // that a hot standby needs
	Warnings []string         `json:"warnings,omitempty"`
}
