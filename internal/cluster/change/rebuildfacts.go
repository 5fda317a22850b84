package change

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// RebuildNeed is why a member cannot follow its upstream.
type RebuildNeed uint8

// The needs.
const (
	NeedsClone  RebuildNeed = iota // the core has asked for a new data directory
	NeedsRewind                    // the core has asked for a rewind
	NeedsWAL                       // the upstream has removed WAL that this standby lacks
)

// RebuildFacts is the input of PlanRebuild.
type RebuildFacts struct {
	Need      RebuildNeed
	ForDamage bool         // the core has chosen a source that was checked after this member's damage
	CatchUp   CatchUpFacts // for NeedsWAL

	// The member when the attempt began.
	HasData        bool
	SameMajor      bool // its programs can run the data directory
	HalfRewound    bool // an interrupted rewind has left the data directory unusable
	Linkable       bool // an upgrade has left the data directory on an older major version
	Unfinished     bool // the staging area has files of an interrupted attempt
	FirstDirectory bool // it has never had a data directory
	FullCopy       bool // an operator has asked to copy everything
	CanRepair      bool // its agent can ask for single pages
	CanSeed        bool // its agent can read the archive
	SourceChecked  bool // an earlier attempt has passed CheckSource with this source
	FailedRepairs  int  // since the last clone
	FailedLinks    int  // with this upstream

	Copies Copies // refreshed before each call

	// What the steps so far have found.
	After    Step // the last one; empty at the beginning
	Probe    Probe
	Disks    []DiskSpace
	WALApart bool // pg_wal goes to a disk of its own, which a backup cannot fill
	Seed     SeedResult
	Failed   bool
	Remains  Remains // after a failure

	Mutation cluster.Mutation
}

// RebuildMethod is how a member gets data that can follow the upstream.
type RebuildMethod uint8

// The methods, from the cheapest to the most expensive.
const (
	ByCatchUp RebuildMethod = iota // replay WAL from the archive
	ByRewind                       // pg_rewind
	ByLink                         // hard-link the old version's tables, after a major upgrade
	ByRepair                       // fetch the pages that differ
	BySeed                         // restore a backup, and fetch only later WAL
	ByClone                        // pg_basebackup
)

// A method is given up after so many failures.
const (
	RepairTries = 3
	LinkTries   = 4
)

// Method returns the cheapest method that the facts allow so far.
func (f RebuildFacts) Method() RebuildMethod {
	switch {
	case f.Need == NeedsWAL:
		return ByCatchUp
	case f.Need == NeedsRewind:
		return ByRewind
	case f.Linkable && f.FailedLinks < LinkTries:
		return ByLink
	case f.mayRepair() && f.sourceRepairs():
		return ByRepair
	case f.CanSeed && f.FirstDirectory && !f.WALApart: // a seed that turns out unusable is thus replaced by a clone
		return BySeed
	}
	return ByClone
}

// Resumes reports whether a repair starts from an interrupted attempt's files.
func (f RebuildFacts) Resumes() bool { return f.Method() == ByRepair && f.onlyUnfinished() }

func (f RebuildFacts) onlyUnfinished() bool { return !f.HasData && f.Unfinished }

func (f RebuildFacts) mayRepair() bool {
	hasFiles := f.SameMajor || f.onlyUnfinished()
	return hasFiles && f.CanRepair && !f.FullCopy && f.FailedRepairs < RepairTries
}

// sourceRepairs is true until a probe shows that a full copy is the better choice. That keeps the
// data directory until it succeeds, but it would discard an unfinished copy.
func (f RebuildFacts) sourceRepairs() bool {
	refused := f.Probe.Err != nil && !f.Probe.Disconnected
	return !f.Probe.Unsupported && (!refused || f.onlyUnfinished())
}

// checksSource reports whether this rebuild runs the page check. `holdfast reinit` has run it
// already, unless the operator chose to skip it.
func (f RebuildFacts) checksSource() bool {
	if f.Copies.operatorAgreed() || f.ForDamage || f.SourceChecked {
		return false
	}
	usable := f.SameMajor && !f.HalfRewound
	check := SourceCheck{HasData: usable, PrimaryOpen: f.Copies.PrimaryOpen, StandbyStreams: f.Copies.StandbyStreams}
	return check.Wanted() && check.Possible()
}

// Probe is the result of ProbeSource.
type Probe struct {
	Err          error // nil if the source can serve a repair
	Unsupported  bool  // it has another repair format
	Disconnected bool  // it did not answer
}

// DiskSpace describes one file system that the new directory uses, in bytes.
type DiskSpace struct {
	Path   string
	Free   int64
	Old    int64 // what the old data directory has there
	Needed int64
}

// SeedResult is the result of RestoreBackup.
type SeedResult uint8

// The results.
const (
	NoBackup SeedResult = iota
	Seeded
	SeedFailed
)

// Remains is what a failed step has left.
type Remains struct {
	HasData     bool
	OldMajor    bool // the data directory is still the one that an upgrade left behind
	Overwritten bool // pg_rewind has begun to write to it
	NearlyFull  bool // a disk of the staging area
}

// CatchUpFacts describes the catch-up of a standby. The zero value is one that has yet to start.
type CatchUpFacts struct {
	Hopeless bool          // the archive lacks the WAL, or it does not continue the local WAL
	Idle     time.Duration // since WAL was last fetched or replayed
	Patience time.Duration // for that
}

func (c CatchUpFacts) mayHelp() bool { return !c.Hopeless && c.Idle <= c.Patience }

// Copies is what a member's agent knows about the other copies of the data. The zero value knows of none.
type Copies struct {
	Self  cluster.NodeID
	State cluster.ClusterState
	// Sound has the members that were heard just now, and have no known damage.
	Sound          []cluster.Member
	PrimaryDamaged bool
	PrimaryOpen    bool // it serves clients
	StandbyStreams bool // some standby does
}

// redundant reports whether a live synchronous standby could replace the primary without this
// member. During an upgrade none could.
func (c Copies) redundant() bool {
	if c.PrimaryDamaged || c.State.Upgrade.RejectsClients() {
		return false
	}
	return slices.ContainsFunc(c.State.S, func(m cluster.Member) bool {
		return m.Node != c.Self && m.Node != c.State.Primary.Node && slices.Contains(c.Sound, m)
	})
}

func (c Copies) operatorAgreed() bool {
	n, _ := c.State.Node(c.Self)
	return n.Reinit
}

// mayDeleteFirst reports whether the data directory may go before its replacement is complete.
// During an upgrade, only the keeper's must stay.
func (c Copies) mayDeleteFirst() bool {
	if u := c.State.Upgrade; u.RejectsClients() {
		return u.Keeper.Node != "" && u.Keeper.Node != c.Self
	}
	return c.operatorAgreed() || c.redundant()
}

// SourceCheck decides about the page check before a rebuild. The member may hold the only good copy
// of a page that is damaged, so far unnoticed, on the source.
type SourceCheck struct {
	HasData        bool // the member that is to be rebuilt
	PrimaryOpen    bool
	StandbyStreams bool
}

// SourceCheckRate is about the rate at which the rebuild itself reads the source, in bytes a second.
const SourceCheckRate = 300e6

// Wanted reports whether the rebuild could lose a page.
func (c SourceCheck) Wanted() bool { return c.HasData && c.PrimaryOpen }

// Possible reports whether the source's pages can be compared with another member's.
func (c SourceCheck) Possible() bool { return c.StandbyStreams }

// CheckedSource is the result of that check on one member.
type CheckedSource struct {
	Primary  bool
	Complete bool
	Damaged  bool
}

// Usable reports whether the member may be copied. A check that fails on the primary does not hold
// up a rebuild. A standby is a source only because the primary is damaged, so it needs proof.
func (s CheckedSource) Usable() bool { return !s.Damaged && (s.Complete || s.Primary) }
