package sim

import "github.com/holdfast-db/holdfast/internal/cluster"

// checkConfirmed records what a primary's agent takes for confirmed. Unless a disk has gone back in
// time, no rebuild may find that lost: the agent would set a directory aside and raise an alarm.
func (n *node) checkConfirmed(v cluster.View, ev cluster.Event, effects []cluster.Effect) {
	confirmed := &n.w.truth.confirmed[n.i]
	if x, started := ev.(cluster.Started); started {
		n.w.truth.promised[n.i] = x.Disk.Promise
	}
	if v.Known && v.ClusterState.Epoch < n.w.truth.promised[n.i] && v.ClusterState.WentOnFromImages(n.member(), n.w.truth.promised[n.i]) {
		n.w.fail("%s would yield to its own cluster in epoch %d", n.id, v.ClusterState.Epoch)
	}
	if x, seen := ev.(cluster.PostgresSeen); seen && v.Open && !x.Postgres.AtLeast {
		if !n.rival() && cluster.WentBack(*confirmed, x.Postgres) && v.ClusterState.GoesOnWithout(*confirmed, x.Postgres) {
			n.w.fail("%s accepts writes without %d of timeline %d, which it had seen confirmed", n.id, confirmed.LSN, confirmed.Timeline)
		}
		if s, ok := v.ClusterState.Confirmed(x.Postgres); ok {
			*confirmed = s
		}
	}
	for _, e := range effects {
		switch e.(type) {
		case cluster.Rewind, cluster.Reclone:
			if pg := n.look(); pg.Incarnation == confirmed.Member.Incarnation && v.ClusterState.LostConfirmed(*confirmed, pg.History, pg.End) {
				n.w.fail("%s had seen %d of timeline %d confirmed, and the cluster lacks it", n.id, confirmed.LSN, confirmed.Timeline)
			}
		}
	}
}
