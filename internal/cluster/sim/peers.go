package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// currentPeers returns the nodes that n's agent talks to: the members, and those that have
// left but still have a Raft voter. Odd seeds keep every node, like a fixed node.yaml.
func (n *node) currentPeers() (peers []cluster.NodeID) {
	w := n.w
	fixed := w.sch.Seed%2 == 1 && !w.quiet
	voters := w.raft.committed[len(w.raft.committed)-1].voters
	for _, o := range w.nodes {
		if _, member := w.state().Node(o.id); o != n && (fixed || member || slices.Contains(voters, o.voter.id)) {
			peers = append(peers, o.id)
		}
	}
	return peers
}

// tellPeers reports membership changes to the agents, later than the cluster state does.
func (w *World) tellPeers() {
	for _, n := range w.nodes {
		if peers := n.currentPeers(); n.alive && n.up && !n.asleep() && !slices.Equal(peers, n.peers) {
			n.peers = peers
			n.deliver(cluster.PeersChanged{Peers: peers})
		}
	}
}
