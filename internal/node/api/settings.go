package api

import (
	"github.com/holdfast-db/holdfast/internal/node/pgsettings"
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
