package cluster

import "slices"

// A rollback moves the cluster to an earlier state. Each member first restores a copy from the
// archive, beside its data directory. One write to the cluster state then elects those copies.

// RollbackPhase is the progress of a rollback. Its values are stored and appear in `status --json`.
type RollbackPhase string

// The phases. Package change has the transitions.
const (
	RollbackStopping  RollbackPhase = "stopping"  // writes stop, the copies get the values to carry, and the archive receives the last WAL
	RollbackStarting  RollbackPhase = "starting"  // the copies are elected, and the old state is given up
	RollbackDone      RollbackPhase = "done"      // a primary has accepted writes on the new history
	RollbackAbandoned RollbackPhase = "abandoned" // the old state was reopened
)

// Point is the end of a history.
type Point struct {
	Timeline Timeline `json:"timeline"`
	End      LSN      `json:"end"`
	// LastCommit is in microseconds since 1970, or 0 if it is unknown. It is for people only.
	LastCommit int64 `json:"last_commit,omitempty"`
}

// Same reports whether both are the same position.
func (p Point) Same(o Point) bool { return p.Timeline == o.Timeline && p.End == o.End }

// Rollback is the running or the last rollback.
type Rollback struct {
	Phase  RollbackPhase `json:"Phase"`
	Since  uint64        `json:"Since"`  // the version of the cluster state that began it
	Epoch  Epoch         `json:"Epoch"`  // at its start
	Target string        `json:"Target"` // the command's flags, as they were typed
	Reason string        `json:"Reason,omitempty"`

	To      Point    `json:"To"`
	History []Branch `json:"History,omitempty"` // of To, while stopping
	Copies  []Member `json:"Copies,omitempty"`  // the primary's comes first

	// These are set once the copies are elected.
	GivenUp  Point `json:"GivenUp,omitzero"`   // the archive has this history
	Reported bool  `json:"Reported,omitempty"` // the command has printed the outcome
	Ended    int64 `json:"Ended,omitempty"`    // when writes opened, in seconds since 1970

	// Opened is the end of the WAL when writes opened, which follows what was carried forward. It needs
	// no new state format: without it, a standby that lags only admits its readers sooner.
	Opened Point `json:"Opened,omitzero"`
}

// Active reports whether the rollback has begun and not ended.
func (b Rollback) Active() bool { return b.Phase == RollbackStopping || b.Phase == RollbackStarting }

// Committed reports whether the copies were elected.
func (b Rollback) Committed() bool { return b.Phase == RollbackStarting || b.Phase == RollbackDone }

// Elects reports whether a restored copy must replace its member's data directory.
func (b Rollback) Elects(restored Member) bool {
	return b.Committed() && slices.Contains(b.Copies, restored)
}

// RollbackInProgress is the refusal of a command that would interfere with a rollback.
const RollbackInProgress = "a rollback is in progress: wait for it, and see `holdfast status`"

// Frozen returns why members may not be fenced, started or rebuilt now, or "".
func (r ClusterState) Frozen() string {
	switch {
	case r.Upgrade.RejectsClients():
		return UpgradeInProgress
	case r.Rollback.Phase == RollbackStopping:
		return RollbackInProgress
	}
	return ""
}

// GaveUp reports whether a history leaves the cluster's at a rollback, which has given its later WAL up.
func (r ClusterState) GaveUp(history []Branch, end LSN) bool {
	_, common, diverged := Locate(r.Chain, history, end)
	return diverged && common > 0 && common < len(r.Chain) && r.Chain[common].Rollback
}

// throughLastRollback returns how many branches of chain no election may drop from its comparison.
// Without them, a member with the old history would pass for the one with the most WAL.
func (m *machine) throughLastRollback(chain []Branch) (n int) {
	for i, b := range chain {
		if b.Rollback && !m.is(ElectsGivenUp) {
			n = i + 1
		}
	}
	return n
}

// hasGivenUpWAL reports whether this data directory still has the history from before a rollback.
func (m *machine) hasGivenUpWAL() bool {
	return m.cluster.GaveUp(m.pg.History, m.pg.End) && !m.is(ElectsGivenUp)
}

// awaitsRestoredPrimary reports whether the primary may still be swapping its data directory. A
// failover would be safe, but is not needed yet.
func (m *machine) awaitsRestoredPrimary() bool {
	b := m.cluster.Rollback
	return b.Phase == RollbackStarting && m.cluster.Epoch == b.Epoch+1 && m.now-m.rollbackAt < m.cfg.Timing.Handover
}

// stopsWrites reports whether the primary rejects clients, so that a rollback can read the final
// values of its logins and sequences.
func (m *machine) stopsWrites() bool {
	return m.cluster.Rollback.Phase == RollbackStopping && !m.is(CarriesWhileOpen)
}

// mustCarryForward reports whether this primary has yet to apply those values. That precedes its epoch
// row, so whoever confirms the row has them too.
func (m *machine) mustCarryForward() bool {
	return m.cluster.Rollback.Phase == RollbackStarting && !m.lead.carried
}

// mayLackCarried reports whether a standby outside S may have neither the values nor their WAL.
func (m *machine) mayLackCarried(l link) bool {
	return m.cluster.Rollback.Phase == RollbackStarting && l.flush < m.lead.row
}

// awaitsCarried reports whether this standby must reject clients, because it may still have the
// passwords of a rollback's target.
func (m *machine) awaitsCarried() bool {
	b, chain := m.cluster.Rollback, m.cluster.Chain
	if b.Phase == RollbackStarting {
		return true
	}
	i := slices.IndexFunc(chain, func(x Branch) bool { return x.Timeline == b.Opened.Timeline })
	if i < 0 || m.is(AdmitsBeforeReplay) {
		return false
	}
	end := b.Opened.End
	for _, later := range chain[i+1:] { // a failover may have dropped what followed the epoch row
		end = min(end, later.Fork)
	}
	return m.pg.Replayed < end
}
