package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// durability is what mode required promises for a commit. The zero value promises nothing.
type durability struct {
	k         int  // standbys that have flushed it
	wantK     int  // above k until a raise has taken effect
	zoned     bool // cross-zone commits are on
	crossZone bool // one of those standbys is in another zone
}

// durability derives the promise from the cluster states up to the end of n's epoch. It grows
// when the cluster state records that it is met. Only a person can reduce it.
func (n *node) durability() (d durability) {
	for i := range n.history.committed {
		r := &n.history.committed[i].reg
		if r.Named > n.pg.epoch {
			break
		}
		if r.Mode != cluster.Required {
			d = durability{}
			continue
		}
		if d.k == 0 && len(r.S) == 0 {
			d.k = r.WantK // after a bootstrap or a recovery, no lower k was ever in effect
		}
		d.k, d.wantK, d.zoned = min(max(d.k, r.K), r.WantK), r.WantK, r.CrossZone
		d.crossZone = r.SpansZones() && (d.crossZone || i == 0 || n.w.everyQuorumLeavesZone(r))
	}
	return d
}

// everyQuorumLeavesZone reports whether any k standbys of S include one outside the primary's zone.
func (w *World) everyQuorumLeavesZone(r *cluster.ClusterState) bool {
	near := 0
	for _, m := range r.S {
		if m != r.Primary && w.find(m.Node).zone() == w.find(r.Primary.Node).zone() {
			near++
		}
	}
	return near < r.K
}

// checkRequired checks a commit that n acknowledges against the promise of mode required.
func (w *World) checkRequired(n *node, lsn int) {
	d := n.durability()
	var standbys []*node
	for _, s := range n.pg.senders {
		isStandby := s.recv != nil // and no backup, archiver or twin
		if isStandby && s.flush >= lsn && !slices.Contains(standbys, w.nodes[s.from]) {
			standbys = append(standbys, w.nodes[s.from])
		}
	}
	if len(standbys) < d.k {
		w.fail("%s acknowledged %d in mode required, which %d standbys have flushed and not %d", n.id, lsn, len(standbys), d.k)
	} else if len(standbys) < d.wantK {
		w.excuse(ExcuseRaisingK)
	}
	if !d.zoned || slices.ContainsFunc(standbys, func(o *node) bool { return o.zone() != n.zone() }) {
		return
	}
	if d.crossZone {
		w.fail("%s acknowledged %d, which no standby outside zone %s has flushed", n.id, lsn, n.zone())
	} else {
		w.excuse(ExcuseSingleZone)
	}
}

// checkModeRaise checks that the mode changes by itself only if nobody chose it, and only in a
// cluster that would keep writing without any one host.
func (w *World) checkModeRaise(old, now cluster.ClusterState) {
	if old.Mode == now.Mode || !w.sch.DefaultMode || w.truth.modeRequested {
		return
	}
	w.Cover.Events["ModeRaised"]++
	candidates := 0
	for _, n := range now.Nodes {
		if !n.Witness && !n.Reader && !n.Leaving {
			candidates++
		}
	}
	enoughStandbys := len(now.S) > now.WantK || now.SpansZones() && len(now.S) >= now.WantK
	if now.Mode != cluster.Required || candidates < now.WantK+2 || !enoughStandbys {
		w.fail("the mode changed by itself, with %d members, S = %s and k = %d", candidates, members(now.S), now.WantK)
	}
}
