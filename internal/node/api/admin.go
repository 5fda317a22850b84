// Package api has the types and paths of an agent's admin socket and status. Their JSON
// names are released and must not change. It imports no part of the agent: the parts import it.
package api

import (
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// AdminSocket is where an agent with this runtime directory is asked by people on
// its host: HTTP over a unix socket that only the agent's user may open.
func AdminSocket(run string) string { return filepath.Join(run, "admin.sock") }

// Reply is an agent's answer to a person's command.
type Reply struct {
	OK           bool                  `json:"ok"`
	Unknown      bool                  `json:"unknown,omitempty"` // not OK, and yet it may have been carried out
	Text         string                `json:"text"`
	Announcement *cluster.Announcement `json:"announcement,omitempty"`
	Warnings     []string              `json:"warnings,omitempty"`
	Consent      *change.Consent       `json:"consent,omitempty"` // from StepCheckRecover
}

// Reload says what waits after the configuration was read anew.
type Reload struct {
	Postgres []string `json:"postgres,omitempty"` // settings that wait for a restart of Postgres
	Agent    []string `json:"agent,omitempty"`    // keys that wait for one of the agent
	Ignored  []string `json:"ignored,omitempty"`  // changed keys that are read only at bootstrap
}

// PathConfig is the admin socket's path for the node.yaml that is in force, without its notify section and client rules.
const PathConfig = "/config"

// PathCluster is the admin socket's path for a ClusterRequest. The response is a Reply.
const PathCluster = "/cluster"

// ClusterStep is one idempotent step of a `holdfast cluster` command.
type ClusterStep string

// The steps. A check changes nothing; its reply is the text to confirm, if any.
const (
	StepCheckLeave    ClusterStep = "check-leave"
	StepLeave         ClusterStep = "leave"
	StepSet           ClusterStep = "set"
	StepStopPrimary   ClusterStep = "stop-primary"
	StepStopStandbys  ClusterStep = "stop-standbys"
	StepStartStandbys ClusterStep = "start-standbys"
	StepStartPrimary  ClusterStep = "start-primary"
	StepCheckRecover  ClusterStep = "check-recover"
	StepRecover       ClusterStep = "recover"
)

// ClusterRequest asks the local agent for one step.
type ClusterRequest struct {
	Step ClusterStep    `json:"step"`
	Node cluster.NodeID `json:"node,omitempty"` // the member that leaves

	Consent *change.Consent `json:"consent,omitempty"` // for StepRecover: what was confirmed
	// AllowUnreplayed lets a recovery go on without commits that the archive may have.
	AllowUnreplayed bool `json:"allow_unreplayed,omitempty"`

	// For StepSet. Absent values stay as they are.
	Mode      *cluster.Mode `json:"mode,omitempty"`
	K         int           `json:"k,omitempty"`
	CrossZone *bool         `json:"cross_zone,omitempty"`
}

// PathNotifyTest sends test notifications, on the admin socket and between agents.
const PathNotifyTest = "/notify/test"

// PathMember takes a MemberRequest, on the admin socket and between agents.
const PathMember = "/member"

// MemberOp is an operation on one member's Postgres that does not involve the core.
type MemberOp string

// The operations.
const (
	OpReport         MemberOp = "report" // once Settings.Revision is applied
	OpTrySettings    MemberOp = "try-settings"
	OpCheckRestart   MemberOp = "check-restart"
	OpArchiveOffer   MemberOp = "archive-offer"
	OpCheckpoint     MemberOp = "checkpoint"
	OpRestartStandby MemberOp = "restart-standby"
	OpUnlogged       MemberOp = "unlogged-tables"
	OpAllUnlogged    MemberOp = "all-unlogged-tables"
	OpLogicalSlots   MemberOp = "logical-slots"
	OpEndSessions    MemberOp = "end-sessions" // of Role
	OpDrainForStop   MemberOp = "drain-for-stop"
	OpSubscriptions  MemberOp = "subscriptions"
	OpReleaseWAL     MemberOp = "release-wal"
	OpAcknowledge    MemberOp = "acknowledge" // Alarm
	OpApps           MemberOp = "apps"        // on the primary
	OpTryLocale      MemberOp = "try-locale"
)

// MemberRequest asks for an operation on Node.
type MemberRequest struct {
	Node     cluster.NodeID   `json:"node"`
	Op       MemberOp         `json:"op"`
	Settings cluster.Settings `json:"settings,omitzero"`
	Role     string           `json:"role,omitempty"`
	Alarm    alarm.Kind       `json:"alarm,omitempty"`
	Apps     AppsRequest      `json:"apps,omitzero"`
	Locale   string           `json:"locale,omitempty"`
}

// MemberReply is the outcome of a MemberRequest.
type MemberReply struct {
	Node      string   `json:"node"`
	Error     string   `json:"error,omitempty"`
	Problems  []string `json:"problems,omitempty"`   // found by OpTrySettings, or the slots that OpLogicalSlots finds at risk
	Synced    []string `json:"synced,omitempty"`     // the slots that OpLogicalSlots finds safe on a standby
	Unlogged  []string `json:"unlogged,omitempty"`   // found by OpUnlogged or OpAllUnlogged
	Ended     int      `json:"ended,omitempty"`      // by OpEndSessions
	KnowsRole bool     `json:"knows_role,omitempty"` // found by OpEndSessions

	Subscriptions []string `json:"subscriptions,omitempty"` // found by OpSubscriptions
	Released      int64    `json:"released,omitempty"`      // bytes, by OpReleaseWAL

	Acknowledged string `json:"acknowledged,omitempty"` // the text of the alarm that OpAcknowledge ended

	Offer cluster.ArchiveOffer `json:"offer,omitzero"` // found by OpArchiveOffer
	Apps  AppsReply            `json:"apps,omitzero"`

	SettingsReport
}
