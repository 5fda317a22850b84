package api

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// Local is what one agent says of itself.
type Local struct {
	Node         cluster.NodeID       `json:"node"`
	Version      string               `json:"version"`
	Since        time.Time            `json:"since"` // when this agent started
	Known        bool                 `json:"known"` // it has read the cluster state
	ClusterState cluster.ClusterState `json:"register"`
	Leads        bool                 `json:"leads"` // its voter is the Raft leader
	Voter        uint64               `json:"voter"`
	Phase        cluster.Phase        `json:"phase"` // of the primary's progress towards accepting writes
	Open         bool                 `json:"open"`
	Promise      cluster.Epoch        `json:"promise"`
	Postgres     cluster.Postgres     `json:"postgres"`
	Alarms       alarm.Active         `json:"alarms"`
	Failovers    []Failover           `json:"failovers"`
	Seen         int                  `json:"failovers_seen"`            // since the agent started, with those that are no longer kept
	Lowered      []string             `json:"lowered,omitempty"`         // see Status
	Unlogged     []string             `json:"unlogged_tables,omitempty"` // see Status
	Startup      string               `json:"beginning,omitempty"`       // what it does before there is a cluster state to read, in words
	Replay       *Replay              `json:"replay,omitempty"`          // nil from a witness

	Busy              bool   `json:"busy,omitempty"`               // it is starting, stopping or rebuilding Postgres
	Recloning         bool   `json:"recloning,omitempty"`          // it is replacing its data directory
	Unpolled          bool   `json:"unpolled,omitempty"`           // the agent has yet to look at Postgres and its data directory
	Flushing          bool   `json:"flushing,omitempty"`           // it writes its pages before a major upgrade
	CommitsBlocked    bool   `json:"commits_blocked,omitempty"`    // and have been for some time
	AwaitsRaft        bool   `json:"awaits_raft,omitempty"`        // its voter is not running, or Raft has not added it yet
	Recovering        bool   `json:"recovering,omitempty"`         // see Status
	RecoveryAbandoned string `json:"recovery_abandoned,omitempty"` // likewise

	Plans []Plan `json:"planned,omitempty"`

	InvalidIndexes []string `json:"invalid_indexes,omitempty"` // see Status

	Unproven Unproven `json:"commits_unproven,omitempty"` // why it is Open without a recent commit

	WithoutStateFor time.Duration `json:"without_state_ns,omitempty"` // how long it has run without Known

	Settings SettingsStatus `json:"settings,omitzero"`
	OwnRules *[]string      `json:"own_hba,omitempty"` // postgres.hba in its node.yaml; nil from a witness

	PendingReload       bool     `json:"pending_reload,omitempty"`        // its node.yaml has valid settings or rules that are not in force
	PendingAgentRestart []string `json:"pending_agent_restart,omitempty"` // changed keys that a reload does not apply
	PostgresUpdate      string   `json:"postgres_update,omitempty"`       // a newer version of the server's package that its apt knows, for agents of 1.1

	Restored *RestoredCopy `json:"restored_copy,omitempty"` // for a rollback; read after ClusterState
	Undone   *Undone       `json:"undone,omitempty"`        // the latest for which it held the copy

	Collations []collation.Use `json:"collations,omitempty"` // those that indexes depend on, except C

	Notify  *notify.Report `json:"notify,omitempty"`    // absent for an agent without notifications
	Scraped bool           `json:"scraped,omitempty"`   // somebody has read its metrics lately
	Uptime  time.Duration  `json:"uptime_ns,omitempty"` // of the agent

	Archive ArchiveStatus    `json:"archive,omitzero"`
	Backups *BackupOverview  `json:"backup_overview,omitempty"`
	Proxies []protocol.Proxy `json:"proxies,omitempty"`

	MemberReport
}

// MemberReport is the part of Local that a Member shows unchanged.
type MemberReport struct {
	Failed       *Failure      `json:"failed,omitempty"`     // its last attempt to make its directory from the primary's
	Copying      *Copy         `json:"copying,omitempty"`    // the copy that is under way
	CatchUp      *CatchUp      `json:"catch_up,omitempty"`   // the WAL that it replays before it can stream
	Overloaded   string        `json:"overloaded,omitempty"` // what its host is short of, and which sessions are active
	Crash        *Crash        `json:"last_crash,omitempty"` // the last signal that stopped its Postgres since its agent started
	SavedWAL     Directory     `json:"saved_wal,omitzero"`   // the diverged WAL that it keeps
	Disks        []Volume      `json:"disks,omitempty"`
	Certificates []Certificate `json:"certificates,omitempty"`
	Pages        *PageStatus   `json:"pages,omitempty"` // absent for a witness, and for an agent without the page check

	Packages *patching.Report `json:"packages,omitempty"` // absent unless its server is a Debian package
}

// Failure is the last attempt to copy or to rewind a data directory, where that
// failed and none has succeeded since.
type Failure struct {
	At  time.Time `json:"at"`
	Why string    `json:"why"`
}

// Member is one line of a cluster's status.
type Member struct {
	Node        string              `json:"node"`
	Role        Role                `json:"role"` // primary, standby, reader, witness
	State       State               `json:"state"`
	Zone        string              `json:"zone,omitempty"`
	Address     string              `json:"address"`
	Postgres    string              `json:"postgres,omitempty"`
	Answers     bool                `json:"answers"`
	Error       string              `json:"error,omitempty"`
	Incarnation cluster.Incarnation `json:"-"` // of its data directory
	InS         bool                `json:"in_s"`
	SameZone    bool                `json:"same_zone,omitempty"` // not synchronous, because it shares the primary's zone
	Voter       bool                `json:"voter"`
	Learner     bool                `json:"learner,omitempty"` // a new member that has no vote yet
	Leads       bool                `json:"leads_register"`
	Promotable  bool                `json:"promotable"` // as things stand, it may be named without loss
	Timeline    uint32              `json:"timeline,omitempty"`
	LSN         string              `json:"lsn,omitempty"`          // end of WAL on its disk
	Replayed    string              `json:"replayed,omitempty"`     // by a standby
	LagBytes    *int64              `json:"lag_bytes,omitempty"`    // of the primary's WAL, not on its disk
	Unreplayed  *int64              `json:"replay_bytes,omitempty"` // of the primary's WAL, not shown to its readers
	Follows     string              `json:"follows,omitempty"`
	Fenced      bool                `json:"fenced,omitempty"`
	Leaving     bool                `json:"leaving,omitempty"`
	Version     string              `json:"version,omitempty"`
	Alarms      alarm.Active        `json:"alarms,omitempty"`

	ReplaySeconds *float64 `json:"replay_seconds,omitempty"` // to replay the WAL that it has; nil if unknown

	RestoredCopy time.Time `json:"restored_copy,omitzero"` // when it made the copy that it holds for a rollback

	Notify notify.Status `json:"notify,omitzero"`

	MemberReport
	SettingsStatus

	Problem string `json:"problem,omitempty"` // a fault of its configuration, files or replay that would hinder a promotion

	noSpace, unpolled bool
}

// Status is a cluster as one of its nodes sees it.
type Status struct {
	Cluster       string        `json:"cluster"`
	Asked         string        `json:"asked"` // the node that answers
	Known         bool          `json:"known"`
	NoQuorum      bool          `json:"no_quorum,omitempty"`   // not Known, and waiting will not change that
	WasStopped    bool          `json:"was_stopped,omitempty"` // not Known, and the last state that Asked has stored is a stop
	Epoch         uint64        `json:"epoch"`
	Primary       string        `json:"primary"`                    // the last one named
	Open          bool          `json:"open"`                       // it takes writes
	Phase         cluster.Phase `json:"phase"`                      // of the primary, as it says
	WritesFail    string        `json:"writes_fail,omitempty"`      // why Open is false although the primary admits clients
	Unproven      bool          `json:"commits_unproven,omitempty"` // Open, but no commit was seen lately
	Electing      bool          `json:"electing"`
	Timeline      uint32        `json:"timeline"`
	S             []string      `json:"s"` // who may confirm a commit
	K             int           `json:"k"` // how many of them must
	WantK         int           `json:"want_k"`
	Quorum        int           `json:"promotion_quorum"` // how many of S an automatic promotion needs; 0: none is possible
	Mode          string        `json:"mode"`
	ModeIsDefault bool          `json:"mode_is_default,omitempty"` // it becomes required once the cluster could spare a host for a day
	CrossZone     CrossZone     `json:"cross_zone,omitempty"`
	Paused        bool          `json:"paused"`
	Degraded      *Degraded     `json:"degraded,omitempty"`
	Waiting       []string      `json:"waiting"`                   // what is being waited for, in words
	Lowered       []string      `json:"lowered,omitempty"`         // roles and databases whose synchronous_commit is lowered: their commits may be lost in a failover
	Unlogged      []string      `json:"unlogged_tables,omitempty"` // the first ten that a failover empties, except the disposable ones

	InvalidIndexes []string `json:"invalid_indexes,omitempty"` // the first ten, as database.schema.index

	Members   []Member `json:"members"`
	Removed   []string `json:"removed,omitempty"` // former members
	Failovers []Phases `json:"failovers"`

	Recovering        bool   `json:"recovering,omitempty"`         // `cluster recover` is running on the asked node
	RecoveryAbandoned string `json:"recovery_abandoned,omitempty"` // why its last recovery was rolled back

	FailoverReady  bool   `json:"failover_ready"`                  // writes would resume automatically after the loss of the primary
	FailoverReason string `json:"failover_ready_reason,omitempty"` // why not
	// OnlyRestartFails: FailoverReady is false, but only for a fault that matters at a member's next start.
	OnlyRestartFails bool `json:"-"`

	ExpectedFailover *FailoverTime `json:"expected_failover,omitempty"`    // absent without a reachable synchronous standby
	CommitDelay      float64       `json:"commit_delay_seconds,omitempty"` // see replay.throttle_commits

	Planned []Plan           `json:"planned,omitempty"`
	Proxies []protocol.Proxy `json:"proxies,omitempty"`
	Upgrade *Upgrade         `json:"upgrade,omitempty"`

	Rollback *Rollback `json:"rollback,omitempty"`

	Patching *patching.Decision `json:"patching,omitempty"` // absent unless a member reports its Packages

	Archive  ArchiveStatus   `json:"archive,omitzero"`
	Backups  *BackupOverview `json:"backup_overview,omitempty"` // absent unless the primary answers
	Warnings []string        `json:"warnings,omitempty"`        // risks in the configuration; the cluster may still be healthy

	PendingReload []string `json:"pending_reload,omitempty"` // members; see Local
}

// Degraded says since when, and from where on, the primary has been confirming alone.
type Degraded struct {
	Since time.Time `json:"since,omitzero"` // zero: from the beginning, no standby has joined yet
	LSN   string    `json:"lsn"`
}

// Stopped reports whether Postgres is fenced on every member, as after `cluster stop`.
func (s *Status) Stopped() bool {
	return s.Known && !s.Upgrade.Active() && !s.Rollback.Active() && len(s.Members) > 0 && !slices.ContainsFunc(s.Members, func(m Member) bool { return m.Role != RoleWitness && !m.Fenced })
}

// RecallStop is for an agent that has not read the cluster state since it started, uptime ago, and whose
// Raft log ends with a stop of the cluster. The members that do not answer count as still booting.
func (s *Status) RecallStop(uptime time.Duration) {
	s.WasStopped = true
	if i := slices.Index(s.Waiting, withoutMajority); i >= 0 {
		s.Waiting[i] = stoppedWithoutMajority
	}
	for _, m := range s.Members {
		if !m.Answers {
			s.Planned = append(s.Planned, Plan{Kind: PlanStop, Node: m.Node, Age: uptime})
		}
	}
}

// OnlySound reports whether the named member answers without damaged pages, while another has some
// and no other is known to have none.
func (s *Status) OnlySound(name string) bool {
	var sound []string
	damaged := false
	for _, m := range s.Members {
		if m.Pages != nil && m.Pages.Damaged() {
			damaged = true
		} else if m.LSN != "" {
			sound = append(sound, m.Node)
		}
	}
	return damaged && slices.Equal(sound, []string{name})
}

// CheckNoFailover returns an error if the node that was restarted as primary has been replaced.
func (s *Status) CheckNoFailover(restarted string) error {
	if s.Primary == restarted {
		return nil
	}
	cause := "See `holdfast status`"
	for _, m := range s.Members {
		if text := m.Alarms[alarm.StartFailed]; m.Node == restarted && text != "" {
			cause = text
		}
	}
	return fmt.Errorf("%s did not come back, and the cluster failed over to %s. %s", restarted, s.Primary, cause)
}

// CertificateKind names one of a node's certificates in status and metrics.
type CertificateKind string

// The kinds of certificate.
const (
	CertNode          CertificateKind = "node"
	CertCA            CertificateKind = "ca"
	CertReplicationCA CertificateKind = "replication-ca"
	CertServer        CertificateKind = "server" // from postgres.tls
)

// Certificate is the expiry of a certificate that an agent has loaded.
type Certificate struct {
	Kind    CertificateKind `json:"kind"`
	Expires time.Time       `json:"expires"`
}

// CutsOff reports whether the other members refuse a new connection because the certificate has expired.
func (c Certificate) CutsOff(now time.Time) bool {
	return c.Kind != CertServer && c.Expires.Before(now)
}

// Majority reports whether a majority of the voters answers. Learners do not count.
func (s *Status) Majority() bool {
	voters, up := 0, 0
	for _, m := range s.Members {
		if !m.Learner {
			voters++
			if m.Answers {
				up++
			}
		}
	}
	return 2*up > voters
}
