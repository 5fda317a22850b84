package api

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
)

// PathSettings takes a SettingsRequest on the admin socket.
const PathSettings = "/settings"

// SettingsRequest changes the cluster-wide settings, or lists them if Change is nil.
type SettingsRequest struct {
	Change *pgsettings.Change `json:"change,omitempty"`
	DryRun bool               `json:"dry_run,omitempty"`
}

// SettingsList is the cluster-wide configuration and that of each member with a Postgres.
type SettingsList struct {
	Settings map[string]string `json:"settings"`
	HBA      []string          `json:"hba"`
	Members  []MemberReply     `json:"members"`
}

// SettingsReply answers a SettingsRequest.
type SettingsReply struct {
	Reply
	SettingsList
	Invalid  bool              `json:"invalid,omitempty"` // the change itself is wrong
	Changed  bool              `json:"changed,omitempty"`
	Previous map[string]string `json:"previous,omitempty"`
}

// SettingsStatus is what `status` shows of a running server's configuration.
type SettingsStatus struct {
	PostgresVersion string   `json:"postgres_version,omitempty"`
	PendingVersion  string   `json:"pending_postgres_version,omitempty"` // installed, if it differs or has replaced the running program
	PendingRestart  []string `json:"pending_restart,omitempty"`
	Overridden      []string `json:"overridden_settings,omitempty"` // cluster-wide, but ALTER SYSTEM wins
}

// Pending lists the settings and the version that wait for a restart.
func (s SettingsStatus) Pending() []string {
	if s.PendingVersion != "" {
		return append([]string{"PostgreSQL " + s.PendingVersion}, s.PendingRestart...)
	}
	return s.PendingRestart
}

// SettingsReport describes a node's configuration. Started is zero if Postgres does not answer.
type SettingsReport struct {
	SettingsStatus
	Started     time.Time         `json:"started,omitzero"`
	Lowering    []string          `json:"lowering,omitempty"` // limits that a restart will lower
	Settings    map[string]string `json:"settings,omitempty"` // from node.yaml
	HBA         []string          `json:"hba,omitempty"`      // from node.yaml
	AlterSystem map[string]string `json:"alter_system,omitempty"`
	ConfFile    map[string]string `json:"postgresql_conf,omitempty"` // with its includes; a restore or an adoption brings these
}
