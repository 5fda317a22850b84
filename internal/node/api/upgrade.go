package api

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// PathUpgrade takes an UpgradeRequest, on the admin socket and between agents.
const PathUpgrade = "/upgrade"

// UpgradeOp is the kind of an UpgradeRequest.
type UpgradeOp string

// The operations.
const (
	UpgradeCheck       UpgradeOp = "check"
	UpgradeStart       UpgradeOp = "start" // check, and begin if that passes
	UpgradeAbort       UpgradeOp = "abort"
	UpgradeCheckMember UpgradeOp = "check-member" // from the primary to a standby
	UpgradeFlushMember UpgradeOp = "flush-member" // likewise: run a restartpoint
)

// UpgradeRequest is a step of `holdfast upgrade`.
type UpgradeRequest struct {
	Op        UpgradeOp `json:"op"`
	Bin       string    `json:"bin,omitempty"`
	Forwarded bool      `json:"forwarded,omitempty"`
	// NoRehearsal shortens an UpgradeCheck that an UpgradeStart follows. That always rehearses.
	NoRehearsal bool `json:"no_rehearsal,omitempty"`
}

// UpgradeReply answers an UpgradeRequest.
type UpgradeReply struct {
	Error    string          `json:"error,omitempty"`
	Unknown  bool            `json:"unknown,omitempty"`  // the upgrade may have begun despite Error
	Members  []UpgradeMember `json:"members,omitempty"`  // the primary comes first
	Problems []string        `json:"problems,omitempty"` // of the cluster as a whole
	Archive  string          `json:"new_archive,omitempty"`
	Since    uint64          `json:"since,omitempty"`    // the version of the cluster state that began it
	Downtime *Downtime       `json:"downtime,omitempty"` // if the check has passed
}

// Downtime is an estimate of how long an upgrade stops writes, in seconds.
type Downtime struct {
	Total     int64 `json:"total_seconds"`
	PgUpgrade int64 `json:"pg_upgrade_seconds"` // measured in the rehearsal
	Reindex   int64 `json:"reindex_seconds"`    // with the copy of the files that this needs
	Clone     int64 `json:"clone_seconds"`
	Link      int64 `json:"link_seconds"` // in place of Clone
	// Fallback is what a clone adds to Total, if a standby turns out to need one.
	Fallback int64 `json:"fallback_seconds"`
	// Cloning names the standbys that are known to need one, unless all do because of Reindex.
	Cloning []string `json:"cloning,omitempty"`
}

// The assumptions of a Downtime.
const (
	CopyRate       = 100 << 20 // bytes a second
	reindexRate    = 25 << 20  // bytes of a table a second, for each index
	cloneFileRate  = 2000      // files a second
	linkFileRate   = 5000      // files a second
	restartSeconds = 5         // for the stop, the agents' restart and the first commit
)

// EstimateDowntime takes the primary of a check that has passed, and the standbys that can be synchronous,
// of which clients wait for needed. The timing profile's patience delays the Raft election after the restart.
func EstimateDowntime(primary UpgradeMember, standbys []UpgradeMember, needed int, patience time.Duration) *Downtime {
	r := primary.Rehearsed
	if r == nil {
		return nil
	}
	d := &Downtime{PgUpgrade: int64(math.Ceil(r.Seconds))}
	if r.Copies {
		d.Reindex = 1 + primary.Size/CopyRate + r.ReindexBytes/reindexRate
	}
	for _, m := range standbys {
		if !m.Links && !r.Copies {
			d.Cloning = append(d.Cloning, m.Node)
		}
	}
	switch clone := 1 + primary.Size/CopyRate + int64(r.Files/cloneFileRate); {
	case len(standbys) == 0:
	case r.Copies || len(standbys)-len(d.Cloning) < min(needed, len(standbys)):
		d.Clone = clone
	default:
		d.Link, d.Fallback = 1+r.CatalogBytes/CopyRate+int64(r.Files/linkFileRate), clone
	}
	d.Total = restartSeconds + int64(math.Ceil(patience.Seconds())) + d.PgUpgrade + d.Reindex + d.Clone + d.Link
	return d
}

// UpgradeMember is one member's check.
type UpgradeMember struct {
	Node string `json:"node"`
	// Links means that this standby expects to link its files: it has no known damage, and its agent can.
	Links bool `json:"links,omitempty"`
	UpgradeVerdict
}

// Passed reports whether the check found no obstacle.
func (r UpgradeReply) Passed() bool {
	return r.Error == "" && len(r.Problems) == 0 && len(r.Members) > 0 && !slices.ContainsFunc(r.Members, func(m UpgradeMember) bool { return len(m.Problems) > 0 })
}

// Upgrade is the running or the last major upgrade in a Status.
type Upgrade struct {
	Phase  cluster.UpgradePhase `json:"phase"`
	From   int                  `json:"from"`
	To     int                  `json:"to"`
	Bin    string               `json:"bin"`
	Keeper string               `json:"keeper,omitempty"` // the standby that keeps the old data
	Reason string               `json:"reason,omitempty"` // for a rollback, or for missing statistics
	Since  uint64               `json:"since"`            // the version of the cluster state that entered the phase
}

func upgradeOf(u cluster.Upgrade) *Upgrade {
	if u.Phase == "" {
		return nil
	}
	return &Upgrade{Phase: u.Phase, From: u.From.Major, To: u.To.Major, Bin: u.To.Bin, Keeper: string(u.Keeper.Node), Reason: u.Reason, Since: u.Since}
}

// Active reports whether an upgrade is in progress.
func (u *Upgrade) Active() bool { return u != nil && cluster.Upgrade{Phase: u.Phase}.Active() }

// Activity says what an active upgrade is doing.
func (u *Upgrade) Activity() string {
	switch u.Phase {
	case cluster.UpgradeStopping:
		return "stopping the primary"
	case cluster.UpgradeConverting:
		return "running pg_upgrade"
	case cluster.UpgradeCloning:
		if u.Keeper == "" {
			return fmt.Sprintf("starting PostgreSQL %d", u.To)
		}
		return fmt.Sprintf("starting PostgreSQL %d and upgrading a standby; %s keeps the old data", u.To, u.Keeper)
	case cluster.UpgradeRollingBack:
		return fmt.Sprintf("rolling back to the old data on %s, because %s", u.Keeper, u.Reason)
	case cluster.UpgradeAnalyzing:
		return "gathering statistics"
	}
	return string(u.Phase)
}

// describeUpgrade reports whether an upgrade explains why clients are rejected.
func (s *Status) describeUpgrade() (explains bool) {
	u := s.Upgrade
	if !u.Active() {
		return false
	}
	s.Waiting = append(s.Waiting, fmt.Sprintf("upgrading from PostgreSQL %d to %d: %s", u.From, u.To, u.Activity()))
	if u.Phase == cluster.UpgradeAnalyzing {
		return false
	}
	for _, m := range s.Members {
		if !m.Answers {
			s.Waiting = append(s.Waiting, m.Node+" is unreachable")
		} else if !m.Fenced && (m.Copying != nil || m.Failed != nil) {
			s.Waiting = append(s.Waiting, m.Node+" "+m.waiting(s))
		}
	}
	return s.Majority()
}

// UpgradeVerdict is one member's verdict on a major upgrade.
type UpgradeVerdict struct {
	From     int      `json:"from"`
	To       int      `json:"to"`
	Problems []string `json:"problems,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
	Unlogged []string `json:"unlogged_tables,omitempty"` // those with rows, which a rollback may empty

	Size int64 `json:"size_bytes"` // of its databases
	Free int64 `json:"free_bytes"` // beside its data directory

	Rehearsed *Rehearsed `json:"rehearsed,omitempty"` // on a primary that has passed
	// Collations has the new version's collation version for each provider that indexes depend on.
	Collations map[string]string `json:"collations,omitempty"`
}

// SortsDifferently returns the problems of a standby whose new version would not sort as the primary's.
func (c UpgradeVerdict) SortsDifferently(primary UpgradeVerdict) (problems []string) {
	for _, provider := range slices.Sorted(maps.Keys(c.Collations)) {
		if want, used := primary.Collations[provider]; used && c.Collations[provider] != want {
			problems = append(problems, fmt.Sprintf("PostgreSQL %d has the %s collation version %s, and %s on the primary, so indexes would miss rows here: install the same build and OS release",
				c.To, provider, c.Collations[provider], want))
		}
	}
	return problems
}

// FitsTwice reports whether a clone fits beside the old data directory.
func (c UpgradeVerdict) FitsTwice() bool { return c.Free > c.Size+max(256<<20, c.Size/20) }

// Rehearsed is what an upgrade of a copy without rows has shown.
type Rehearsed struct {
	Seconds      float64  `json:"seconds"`
	Files        int      `json:"files"`                   // in the data directory
	CatalogBytes int64    `json:"catalog_bytes,omitempty"` // that standbys receive even if they link
	Copies       bool     `json:"copies,omitempty"`        // the upgrade copies the files, to rebuild indexes
	ReindexBytes int64    `json:"reindex_bytes,omitempty"` // that this reads
	Notes        []string `json:"notes,omitempty"`         // about those indexes
}
