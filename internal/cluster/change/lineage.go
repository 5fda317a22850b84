package change

import (
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Lineage identifies one bootstrap. Two clusters with the same name and CA differ in it.
// The zero value means that a node has not seen a cluster state.
type Lineage struct {
	Born    int64 `json:"born"`               // microseconds since 1970
	HadData bool  `json:"had_data,omitempty"` // it began with an adopted or restored data directory
}

// LineageOf derives the lineage from a cluster state and Postgres's system identifier, which
// holds the time of initdb.
func LineageOf(r cluster.ClusterState, system string) Lineage {
	if r.Origin != 0 {
		return Lineage{Born: r.Origin, HadData: true}
	}
	id, _ := strconv.ParseUint(system, 10, 64)
	return Lineage{Born: int64(id>>32)*1e6 + int64(id>>12&(1<<20-1))}
}

// Differs reports whether both lineages are known and not the same.
func (l Lineage) Differs(o Lineage) bool { return l.Born != 0 && o.Born != 0 && l.Born != o.Born }

// Side is one of two nodes that compare their member lists.
type Side struct {
	Identity cluster.Identity
	Lineage  Lineage
	Members  cluster.Membership
}

// Meeting is a node's contact with another that has a certificate of the same CA.
type Meeting struct {
	Ours, Theirs Side
	// Logged is the member list at the end of our Raft log.
	Logged    cluster.Membership
	HasVoter  bool
	SoleVoter bool // our Raft log has no other voter
	Mutation  cluster.Mutation
}

// Outcome is what our side of a Meeting does.
type Outcome uint8

// The outcomes.
const (
	Ignore   Outcome = iota
	Adopt            // their member list, which may remove this node
	Yield            // stop Postgres, set all data and state aside, and rejoin them as a blank host
	Withdraw         // stop for good and leave the data in place: they win and do not list this node
)

// Meet ensures that two histories do not both stay writable. Exactly one side gives way.
// The clocks that date a lineage choose which, and the loser deletes nothing.
func Meet(m Meeting) Outcome {
	ours, theirs := m.Ours, m.Theirs
	newer, admitted := theirs.Members.After(ours.Members), theirs.Members.Admits(ours.Identity)
	switch {
	case m.Mutation.Is(cluster.LineageIgnored):
	case ours.Lineage.Differs(theirs.Lineage):
		switch {
		case wins(ours, theirs):
			return Ignore
		case admitted:
			return Yield
		}
		return Withdraw
	case ours.Members.CompareJoins(theirs.Members) != 0:
		switch {
		case !losesFork(ours, theirs):
			return Ignore
		case admitted:
			return Yield
		}
		return Withdraw
	case admitted && m.forked():
		return Yield
	}
	if newer {
		return Adopt
	}
	return Ignore
}

// wins prefers the older lineage. The exception is a deliberate replacement: a cluster that
// was created from data and lists every host of the older one.
func wins(a, b Side) bool {
	replaces := func(young, old Side) bool {
		return young.Lineage.HadData && len(old.Members.Hosts) > 0 &&
			!slices.ContainsFunc(old.Members.Hosts, func(h cluster.Host) bool { return !young.Members.Admits(h.Identity) })
	}
	if a.Lineage.Born < b.Lineage.Born {
		return !replaces(b, a)
	}
	return replaces(a, b)
}

// losesFork prefers the history that a host joined first. A node that has not seen a cluster
// state may hold the list of any lineage. It never wins, and follows a side that lists it.
func losesFork(ours, theirs Side) bool {
	blank := ours.Lineage.Born == 0 && theirs.Members.Admits(ours.Identity)
	return theirs.Lineage.Born != 0 && (blank || ours.Members.CompareJoins(theirs.Members) > 0)
}

// forked reports whether our Raft log cannot be part of theirs although the lineages may be
// the same: this node has only just bootstrapped, or was restored from a snapshot of the time
// when it voted alone. A sole voter has logged every change that others know.
func (m Meeting) forked() bool {
	ours, theirs := m.Ours, m.Theirs
	switch {
	case !m.HasVoter || theirs.Members.Version == 0 || theirs.Members.RecoveryBefore(ours.Members):
		return false
	case ours.Lineage.Born == 0:
		return ours.Members.Version == 0
	case theirs.Lineage.Born == 0 && m.Logged.Version > 0: // it has seen no cluster state, so its list may be of any lineage
		return false
	}
	return m.SoleVoter && (theirs.Members.After(m.Logged) || !m.Logged.Admits(theirs.Identity) && !slices.Contains(m.Logged.Removed, theirs.Identity))
}

// formerContactTime is how long after a recovery the hosts that it removed are contacted.
const formerContactTime = 30 * 24 * time.Hour

// FormerContacts returns the hosts that a recovery removed and whose address is not in use
// again. One of them may have been recovered too, and would never make contact itself.
func FormerContacts(m cluster.Membership, now time.Time) []cluster.Host {
	if now.Sub(time.UnixMicro(m.RecoveredAt)) > formerContactTime {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(m.Former), func(f cluster.Host) bool {
		return slices.ContainsFunc(m.Hosts, func(h cluster.Host) bool { return h.Address == f.Address })
	})
}

// ListFor returns the member list to send to a node. A removed one learns only that it was removed.
func ListFor(m cluster.Membership, to cluster.Identity) cluster.Membership {
	if slices.Contains(m.Removed, to) {
		return cluster.Membership{Generation: m.Generation, Version: m.Version, RecoveredAt: m.RecoveredAt, Joins: m.Joins, Removed: []cluster.Identity{to}}
	}
	return m
}

// Heeds reports whether a node considers a member list that another sent unasked.
func Heeds(ours, theirs Side) bool {
	return !slices.Contains(ours.Members.Removed, theirs.Identity) && theirs.Members.Admits(theirs.Identity) && theirs.Members.Admits(ours.Identity)
}
