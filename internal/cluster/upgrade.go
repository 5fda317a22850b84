package cluster

import "strconv"

// Release is the PostgreSQL major version of a cluster. It is zero until the first major
// upgrade: each node then chooses its programs by node.yaml. A data directory of another major
// version is no data to the core, and stays until a clone replaces it.
type Release struct {
	Major int    `json:"Major"`
	Bin   string `json:"Bin,omitempty"` // where the programs were at the upgrade

	// pg_upgrade changes the system identifier. These are empty for the version of the bootstrap.
	System      string `json:"System,omitempty"`
	FirstSystem string `json:"FirstSystem,omitempty"` // dates the lineage
	Preceding   int    `json:"Preceding,omitempty"`   // the major before, if that came from an upgrade too
}

// ArchiveName returns the name of the cluster's archive. Each system identifier has its own.
func (r Release) ArchiveName(cluster string) string {
	if r.System == "" {
		return cluster
	}
	return UpgradedArchive(cluster, r.Major)
}

// UpgradedArchive returns the name of the archive that an upgrade to major starts.
func UpgradedArchive(cluster string, major int) string {
	return cluster + "-pg" + strconv.Itoa(major)
}

// UpgradePhase is the progress of a major upgrade. Its values are stored and appear in
// `status --json`.
type UpgradePhase string

// The phases. Package change has the transitions.
const (
	UpgradeStopping    UpgradePhase = "stopping"     // the primary stops, and a standby receives its last WAL
	UpgradeConverting  UpgradePhase = "converting"   // pg_upgrade runs; the old data directory is still whole
	UpgradeCloning     UpgradePhase = "cloning"      // the new version runs without clients until it has a standby
	UpgradeRollingBack UpgradePhase = "rolling-back" // the keeper stops, so that it can be promoted
	UpgradeAnalyzing   UpgradePhase = "analyzing"    // clients are admitted, and there is no way back
	UpgradeDone        UpgradePhase = "done"
	UpgradeRolledBack  UpgradePhase = "rolled-back"
)

// Upgrade is the running or the last major upgrade.
type Upgrade struct {
	Phase  UpgradePhase `json:"Phase"`
	Since  uint64       `json:"Since"` // the version of the cluster state that entered Phase
	From   Release      `json:"From"`
	To     Release      `json:"To"`
	Epoch  Epoch        `json:"Epoch"`            // at its start
	Reason string       `json:"Reason,omitempty"` // for a rollback, or for missing statistics

	// The keeper is a standby whose old data directory holds all WAL: up to End on Chain.
	Keeper   Member   `json:"Keeper,omitzero"`
	End      LSN      `json:"End,omitempty"`
	Chain    []Branch `json:"Chain,omitempty"`
	Timeline Timeline `json:"Timeline,omitempty"` // allocated for the new data directory
}

// Active reports whether the upgrade has begun and not ended.
func (u Upgrade) Active() bool { return u.RejectsClients() || u.Phase == UpgradeAnalyzing }

// RejectsClients reports whether the upgrade can still be rolled back. No primary admits clients then.
func (u Upgrade) RejectsClients() bool {
	return u.Phase == UpgradeStopping || u.Phase == UpgradeConverting || u.Phase == UpgradeCloning || u.Phase == UpgradeRollingBack
}

// UpgradeInProgress is the refusal of a command that would interfere with an upgrade.
const UpgradeInProgress = "a major upgrade is in progress: wait for it, or run `holdfast upgrade --abort`"
