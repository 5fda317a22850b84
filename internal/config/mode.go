package config

import (
	"fmt"
	"slices"
)

// Promotable returns the members that are neither witnesses nor read replicas.
func (n *Node) Promotable() []Member {
	return slices.DeleteFunc(slices.Clone(n.Members), func(m Member) bool { return m.Witness || m.Reader })
}

// ModeGiven reports whether node.yaml names a mode. Without one, a bootstrap chooses it.
func (n *Node) ModeGiven() bool { return !n.modeOmitted }

// DefaultMode returns the mode of a new cluster of these members. It is required, unless the loss
// of one host would then block commits. whyNot says how.
func (n *Node) DefaultMode() (mode, whyNot string) {
	promotable, zones := n.Promotable(), map[string]int{}
	for _, m := range promotable {
		zones[m.Zone]++
	}
	if need := n.K + 2; len(promotable) < need { // the primary, its standbys and the lost host
		return ModePreferred, fmt.Sprintf("with k = %d, that needs %d members besides witnesses and read replicas, and this cluster has %d", n.K, need, len(promotable))
	}
	for _, m := range promotable {
		isOnlyOtherZone := len(zones) == 2 && zones[m.Zone] == 1
		if n.CrossZone && isOnlyOtherZone {
			return ModePreferred, fmt.Sprintf("commits wait for a second zone, and only %s provides one", m.Name)
		}
	}
	return ModeRequired, ""
}
