package cluster

import (
	"cmp"
	"slices"
)

// Identity is what an agent's certificate says about its holder.
type Identity struct {
	Name NodeID `json:"Name"`
	// ID tells successive members of one name apart. It is empty for the initial members.
	ID string `json:"ID,omitempty"`
}

// Host is a member and its addresses.
type Host struct {
	Identity `json:"Identity"`
	Address  string `json:"Address"`
	Postgres string `json:"Postgres,omitempty"`
	Zone     string `json:"Zone,omitempty"`
	Witness  bool   `json:"Witness,omitempty"`
	Reader   bool   `json:"Reader,omitempty"`
	Priority int    `json:"Priority,omitempty"`
}

// Membership lists the hosts that agents talk to. The core only carries it along.
// Hosts includes every entry of ClusterState.Nodes, and a node that has left until its
// Raft voter is gone.
type Membership struct {
	Generation uint64     `json:"Generation,omitempty"` // counts recoveries from one survivor
	Version    uint64     `json:"Version"`              // counts changes; while 0, node.yaml lists the members
	Hosts      []Host     `json:"Hosts"`
	Removed    []Identity `json:"Removed,omitempty"` // never admitted again

	// The last recovery, in microseconds since 1970, and the hosts that it removed. Format 2.
	RecoveredAt int64  `json:"RecoveredAt,omitempty"`
	Former      []Host `json:"Former,omitempty"`

	// Joins dates the joins since the last recovery, in order. It needs no format: an older
	// agent may drop it, and a missing entry proves nothing.
	Joins []Join `json:"Joins,omitempty"`
}

// Join tells apart two histories that each added a host to the same member list.
type Join struct {
	Number int   `json:"Number"` // of hosts ever listed, including this one
	At     int64 `json:"At"`     // microseconds since 1970
}

// JoinsOnly returns the part of m that CompareJoins reads.
func (m Membership) JoinsOnly() Membership {
	return Membership{Generation: m.Generation, RecoveredAt: m.RecoveredAt, Joins: m.Joins}
}

// CompareJoins returns 0 unless the two lists have forked. It is then negative if m forked first.
// That happens when a host joins a voter that was restored from an image.
func (m Membership) CompareJoins(o Membership) int {
	if m.RecoveryBefore(o) || o.RecoveryBefore(m) {
		return 0
	}
	for _, x := range m.Joins {
		if i := slices.IndexFunc(o.Joins, func(y Join) bool { return y.Number == x.Number }); i >= 0 && x.At != o.Joins[i].At {
			return cmp.Compare(x.At, o.Joins[i].At)
		}
	}
	return 0
}

// Host returns the member of that name.
func (m Membership) Host(name NodeID) (Host, bool) {
	i := slices.IndexFunc(m.Hosts, func(h Host) bool { return h.Name == name })
	if i < 0 {
		return Host{}, false
	}
	return m.Hosts[i], true
}

// Admits reports whether id is a member. node.yaml lists names only.
func (m Membership) Admits(id Identity) bool {
	h, ok := m.Host(id.Name)
	return ok && (m.Version == 0 || h.ID == id.ID)
}

// After reports whether m supersedes old.
func (m Membership) After(old Membership) bool {
	return old.RecoveryBefore(m) || !m.RecoveryBefore(old) && m.Version > old.Version
}

// RecoveryBefore reports whether o stems from a later recovery than m. Of two recoveries from
// the same cluster, the later one is what the operator wanted last.
func (m Membership) RecoveryBefore(o Membership) bool {
	return cmp.Or(cmp.Compare(m.RecoveredAt, o.RecoveredAt), cmp.Compare(m.Generation, o.Generation)) < 0
}

// PeersChanged replaces Config.Peers. It may arrive before or after the cluster
// state that caused it.
type PeersChanged struct{ Peers []NodeID }

func (PeersChanged) event() {}

// setPeers keeps what is known about the peers that stay.
func (m *machine) setPeers(ids []NodeID) {
	peers := make([]peer, len(ids))
	for i, id := range ids {
		peers[i].id = id
		if p := m.peer(id); p != nil {
			peers[i] = *p
		}
	}
	m.cfg.Peers, m.peers = ids, peers
	m.voter.heard = slices.DeleteFunc(slices.Clone(m.voter.heard), func(id NodeID) bool { return !slices.Contains(ids, id) })
	if m.voter.asking && m.enoughRemember() {
		m.startVoter(m.disk.Voter, false)
	}
}
