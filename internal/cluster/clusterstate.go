// Package cluster is the pure decision core of a holdfast cluster: what one
// node's agent does next, as Step(State, Event) (State, []Effect). It does no
// I/O, starts no goroutine and reads no clock; time arrives as an event, and
// the same events always give the same effects. DESIGN.md beside this file says
// why each part is there, internal/cluster/SAFETY.md gives the argument.
package cluster

import (
	"fmt"
	"slices"
	"time"
)

// NodeID is a host's name in the cluster; it outlives what stands on its disk.
type NodeID string

// Incarnation names one data directory from its making (base backup, restore,
// init) to its end. It is drawn when the directory is made and never reused; 0
// means that there is none.
type Incarnation uint64

// Epoch is a term of leadership. It only grows.
type Epoch uint64

// Timeline is a Postgres timeline. The cluster state allocates them; none is used twice.
type Timeline uint32

// LSN is a position in the WAL of one timeline, in bytes.
type LSN uint64

// Member is one data directory on one node: what S names, and what a standby
// calls itself towards a primary.
type Member struct {
	Node        NodeID      `json:"Node"`
	Incarnation Incarnation `json:"Incarnation"`
}

// Mode says what a primary does when nobody is left who can confirm a commit.
type Mode uint8

const (
	// Preferred waits for a set time, then goes on alone and says so.
	Preferred Mode = iota
	// Required lets commits wait for as long as it takes.
	Required
)

// Branch is one timeline of a history: Timeline began at Fork on the branch
// before it, and was named in Epoch. A history observed on a disk has no epochs.
type Branch struct {
	Epoch    Epoch    `json:"Epoch"`
	Timeline Timeline `json:"Timeline"`
	Fork     LSN      `json:"Fork"`
	// Adopted marks a timeline that pg_promote() began; it has its parent's epoch. It needs no new state
	// format: an older agent that drops it could not act on it either.
	Adopted bool `json:"Adopted,omitempty"`
	// Forced marks a timeline that began with a person's consent to lose commits. It needs no new state
	// format: without it, a primary only refuses an archive that it could have continued.
	Forced bool `json:"Forced,omitempty"`
	// Rollback marks a timeline that a rollback began or returned to. What its parent has beyond
	// Fork was given up on purpose, and is in the archive. Format 3.
	Rollback bool `json:"Rollback,omitempty"`
}

// Degraded says since when, and from which position on, the primary has been alone.
type Degraded struct {
	LSN  LSN           `json:"LSN"`
	Wall time.Duration `json:"Wall"` // since 1970, by the primary's wall clock: for people only
}

// Node is what the cluster state says of one node.
type Node struct {
	ID         NodeID `json:"ID"`
	Voter      uint64 `json:"Voter"`      // its Raft voter ID; 0: a learner, which does not vote yet
	Witness    bool   `json:"Witness"`    // votes, holds no data
	NoFailover bool   `json:"NoFailover"` // holds data, is never promoted
	Reader     bool   `json:"Reader"`     // holds data, never enters S: nothing waits for it, nothing rests on it
	Reinit     bool   `json:"Reinit"`     // a person wants its data directory made anew
	Rebuild    bool   `json:"Rebuild"`    // its agent wants that too, once it is not needed for k
	Leaving    bool   `json:"Leaving"`    // a person wants it out of the cluster
	Fenced     bool   `json:"Fenced"`     // a person wants its Postgres down

	KeepFenced bool   `json:"KeepFenced,omitempty"` // fenced before `cluster stop`, so `cluster start` skips it
	Zone       string `json:"Zone,omitempty"`       // set while ClusterState.CrossZone is
}

// ClusterState is the replicated truth. Every field changes by compare-and-swap on
// (Epoch, Version) only. Slices in it are never changed in place.
type ClusterState struct {
	Version uint64 `json:"Version"` // grows by one with every write
	Epoch   Epoch  `json:"Epoch"`
	Named   Epoch  `json:"Named"`   // the epoch in which Primary was named; below Epoch: an election is under way
	Primary Member `json:"Primary"` // the last one named
	// Timeline is Primary's; LastTimeline the highest ever allocated.
	Timeline     Timeline `json:"Timeline"`
	LastTimeline Timeline `json:"LastTimeline"`
	// S may satisfy a commit, K of it must. Nobody is promoted without n-K+1
	// recruits out of S; with S empty only Primary may lead.
	S        []Member `json:"S"`
	K        int      `json:"K"`
	WantK    int      `json:"WantK"` // what K returns to when enough members are there
	Mode     Mode     `json:"Mode"`
	Degraded Degraded `json:"Degraded"` // set while S is empty
	Chain    []Branch `json:"Chain"`    // the ancestry of Timeline, oldest first
	Nodes    []Node   `json:"Nodes"`
	Paused   bool     `json:"Paused"` // no election and no degrading of its own accord

	// CommonFormat is the highest state format that every member is known to support.
	// The fields below need format 1 and must be omitted from JSON while unused.
	CommonFormat int `json:"CommonFormat,omitempty"`

	Membership Membership `json:"Membership,omitzero"`
	Settings   Settings   `json:"Settings,omitzero"`

	// CrossZone makes commits wait for a standby outside the primary's zone.
	CrossZone bool `json:"CrossZone,omitempty"`

	// The fields below need format 2.
	Proxies []ProxyCredential `json:"Proxies,omitempty"`

	// Origin dates a bootstrap from an adopted or restored data directory, in microseconds since
	// 1970. Such clusters may share a system identifier. Format 2.
	Origin int64 `json:"Origin,omitempty"`

	Release Release `json:"Release,omitzero"`
	Upgrade Upgrade `json:"Upgrade,omitzero"`

	Rollback Rollback `json:"Rollback,omitzero"` // format 3

	// ModeIsDefault means that Mode is Preferred only because the cluster was too small for Required.
	// It needs no new state format: if an older agent drops it, the mode stays as it is.
	ModeIsDefault bool `json:"ModeIsDefault,omitempty"`
}

// Proposal is a write to the cluster state, conditional on what it was made from.
type Proposal struct {
	Expect      uint64
	ExpectEpoch Epoch
	Next        ClusterState
}

// Apply is the compare-and-swap: the cluster state after p, and whether p took hold.
// It runs at every voter on every committed entry, in the order of the log.
func (r ClusterState) Apply(p Proposal, m Mutation) (ClusterState, bool) {
	if p.ExpectEpoch != r.Epoch || p.Next.Epoch < r.Epoch {
		return r, false
	}
	if p.Expect != r.Version && (!MutationsEnabled || m != CASWithoutVersion) {
		return r, false
	}
	next := p.Next
	next.Version = r.Version + 1
	return next, true
}

// Quorum is R, how many members of S a promotion needs; it meets every set of
// K members that may have confirmed a commit. An empty S has none.
func (r ClusterState) Quorum() (need int, possible bool) {
	if len(r.S) == 0 {
		return 0, false
	}
	return max(1, len(r.S)-r.K+1), true
}

// Electing says whether the present epoch has no primary yet.
func (r ClusterState) Electing() bool { return r.Named < r.Epoch }

// Node returns what the cluster state says of id.
func (r ClusterState) Node(id NodeID) (Node, bool) {
	for _, n := range r.Nodes {
		if n.ID == id {
			return n, true
		}
	}
	return Node{}, false
}

// InS says whether exactly this data directory may satisfy a commit.
func (r ClusterState) InS(m Member) bool { return slices.Contains(r.S, m) }

// Fork is where Timeline began, and whether it has a parent at all.
func (r ClusterState) Fork() (LSN, bool) {
	if len(r.Chain) < 2 {
		return 0, false
	}
	return r.Chain[len(r.Chain)-1].Fork, true
}

// Position is a place on the cluster state's chain: the epoch of the last record
// held, then the LSN. It is the order in which candidates are compared.
type Position struct {
	Epoch Epoch
	LSN   LSN
}

// Less orders positions along the chain.
func (p Position) Less(q Position) bool {
	return p.Epoch < q.Epoch || p.Epoch == q.Epoch && p.LSN < q.LSN
}

// Locate compares a history as found on a disk, with its end, to the cluster state's
// chain. It returns how far the two agree, the number of branches in common,
// and whether the disk holds anything that the chain does not: then it can
// follow only after a rewind. Equal timeline numbers alone prove nothing, so
// forks are compared too; without a common beginning, common is 0.
func Locate(chain, history []Branch, end LSN) (pos Position, common int, diverged bool) {
	for common < len(chain) && common < len(history) &&
		chain[common].Timeline == history[common].Timeline && chain[common].Fork == history[common].Fork {
		common++
	}
	if common == 0 {
		return Position{}, 0, true
	}
	held := end
	if common < len(history) {
		held, diverged = history[common].Fork, true
	}
	if common < len(chain) && held > chain[common].Fork {
		held, diverged = chain[common].Fork, true
	}
	return Position{chain[common-1].Epoch, held}, common, diverged
}

// with returns s with m added, in a stable order.
func with(s []Member, m Member) []Member {
	if slices.Contains(s, m) {
		return s
	}
	out := append(slices.Clone(s), m)
	slices.SortFunc(out, compareMembers)
	return out
}

// without returns s less the members for which drop holds, and mostly that is s.
func without(s []Member, drop func(Member) bool) []Member {
	if !slices.ContainsFunc(s, drop) {
		return s
	}
	var out []Member
	for _, m := range s {
		if !drop(m) {
			out = append(out, m)
		}
	}
	return out
}

func compareMembers(a, b Member) int {
	switch {
	case a.Node < b.Node:
		return -1
	case a.Node > b.Node:
		return 1
	case a.Incarnation < b.Incarnation:
		return -1
	case a.Incarnation > b.Incarnation:
		return 1
	}
	return 0
}

// Stopped reports whether Postgres is fenced on every member, other than for a major upgrade or a rollback.
func (r ClusterState) Stopped() bool {
	fencedByOperation := r.Upgrade.Active() || r.Rollback.Phase == RollbackStopping
	return len(r.Nodes) > 0 && !fencedByOperation && !slices.ContainsFunc(r.Nodes, func(n Node) bool { return !n.Witness && !n.Fenced })
}

// Learners returns the members that do not vote yet.
func (r ClusterState) Learners() (names []NodeID) {
	for _, n := range r.Nodes {
		if n.Voter == 0 {
			names = append(names, n.ID)
		}
	}
	return names
}

// Clone returns a copy whose members may be edited in place.
func (r ClusterState) Clone() ClusterState {
	r.Nodes, r.Membership.Hosts, r.Membership.Removed = slices.Clone(r.Nodes), slices.Clone(r.Membership.Hosts), slices.Clone(r.Membership.Removed)
	return r
}

// Text returns the position as Postgres shows it.
func (l LSN) Text() string { return fmt.Sprintf("%X/%X", uint64(l>>32), uint32(l)) }
