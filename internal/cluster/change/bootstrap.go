package change

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// IsBlank reports whether a node has nothing that a bootstrap could contradict.
func IsBlank(d cluster.Disk) bool { return !d.HasVoter && d.Promise == 0 && d.Incarnation == 0 }

// Founder is what an initial member tells a blank one.
type Founder struct {
	Node    string `json:"node"`
	Voter   uint64 `json:"voter"`   // 0: it has no Raft files
	Last    uint64 `json:"last"`    // the last entry in its Raft log; 1 is the bootstrap itself
	Version uint64 `json:"version"` // of the cluster state, as it knows it; 0: never written

	HasData   bool   `json:"has_data,omitempty"`  // a data directory that its agent made
	Unwritten bool   `json:"unwritten,omitempty"` // a linearizable read found no cluster state
	Objection string `json:"objection,omitempty"` // its evidence of an earlier database

	Silent string `json:"-"` // why it did not answer
}

// Startup is what a blank initial member does.
type Startup uint8

// The choices.
const (
	Wait      Startup = iota // for the members in the reason
	Refuse                   // to bootstrap, and keep waiting for members
	Rejoin                   // under a new voter ID
	Finish                   // as Rejoin, and the first node then writes the first cluster state
	Bootstrap                // with the voter ID that all founders derive
)

// DecideStartup lets a blank node bootstrap only if every other initial member answers and
// none has evidence of a cluster. objection is its own such evidence.
func DecideStartup(members cluster.Membership, others []Founder, objection string) (s Startup, reason string) {
	if members.Version > 0 {
		return Rejoin, ""
	}
	var missing []string
	for _, f := range others {
		switch {
		case f.Silent != "":
			missing = append(missing, f.Node+" ("+f.Silent+")")
		case f.Version > 0, f.HasData && f.Voter == 0:
			return Rejoin, ""
		case f.Last > 1 && f.Unwritten:
			return Finish, ""
		case f.Last > 1: // whether it holds a cluster shows once it has a leader
			missing = append(missing, f.Node+" (no Raft leader yet)")
		case f.Objection != "" && objection == "":
			objection = f.Node + " objects: " + f.Objection
		}
	}
	switch {
	case len(missing) > 0:
		return Wait, strings.Join(missing, ", ")
	case objection != "":
		return Refuse, objection
	}
	return Bootstrap, ""
}

// BootstrappedWithout reports whether a blank node that expects to be an initial member has met a
// cluster that began without it. It must then join as a new member. Meet handles changed lists.
func BootstrappedWithout(self cluster.Identity, theirs Side) bool {
	return theirs.Lineage.Born != 0 && theirs.Members.Version == 0 && !theirs.Members.Admits(self)
}

// FirstState returns the cluster state that makes primary's new data directory the first
// primary. nodes are the initial members with their voter IDs.
func FirstState(primary cluster.Member, history []cluster.Branch, nodes []cluster.Node, mode cluster.Mode, k int) cluster.ClusterState {
	chain := slices.Clone(history)
	for i := range chain {
		chain[i].Epoch = 1
	}
	last := chain[len(chain)-1].Timeline
	return cluster.ClusterState{Epoch: 1, Named: 1, Primary: primary, Timeline: last, LastTimeline: last, WantK: k, Mode: mode, Chain: chain, Nodes: nodes}
}

// Arrival is what a node with a certificate from `cluster join` does.
type Arrival uint8

// The choices.
const (
	RequestJoin   Arrival = iota
	AdoptList             // an earlier request was committed
	RefuseRemoved         // its certificate was revoked
	RefuseDisk            // its disk belongs to an earlier member
)

// DecideArrival judges by the newest member list that the node's contacts have.
func DecideArrival(self cluster.Identity, d cluster.Disk, newest cluster.Membership) Arrival {
	switch {
	case slices.Contains(newest.Removed, self):
		return RefuseRemoved
	case newest.Version > 0 && newest.Admits(self):
		return AdoptList
	case d.HasVoter || d.HasPromise || d.Incarnation != 0:
		return RefuseDisk
	}
	return RequestJoin
}

// CheckOrigin refuses a data directory that did not come from the source that the configuration
// names. Both describe from_archive with its target, and are empty for any other origin.
func CheckOrigin(configured, onDisk string) error {
	if configured == "" || configured == onDisk {
		return nil
	}
	return fmt.Errorf("from_archive asks for %s, but the data directory %s: remove from_archive to keep this data, "+
		"or move the data and state directories of every member away to restore", configured, describeOrigin(onDisk))
}

func describeOrigin(origin string) string {
	if origin == "" {
		return "was not restored from there"
	}
	return "was restored from " + origin
}
