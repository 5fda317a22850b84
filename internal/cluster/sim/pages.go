package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// pageCheckTakes is the duration of one complete check.
const pageCheckTakes = 1500

// pageState models the pages of one data directory and the agent's check of them. A clone copies
// damage unnoticed, as it does a zeroed page.
type pageState struct {
	bad    uint8 // one bit per page
	result cluster.Pages
	began  ms       // of the running check
	heard  []uint64 // the cases that were known then
	// badElsewhere has, per node, the pages that were bad there when this damage was found.
	badElsewhere [8]uint8
}

// checkPages advances the page check and tells the core its result.
func (n *node) checkPages() {
	s := &n.pg.pages
	if !n.w.damagesPages || !n.pg.exists {
		return
	}
	if s.result.Of != n.pg.inc {
		*s = pageState{bad: s.bad, result: cluster.Pages{Of: n.pg.inc}, began: n.w.now}
		if n.failingDisk && s.bad == 0 { // a new copy
			n.damagePage()
			s.result.Recurred = true
		}
	}
	if n.pg.running && n.w.now-s.began >= pageCheckTakes {
		s.result.Covers, s.heard, s.began = s.heard, nil, n.w.now
		if s.bad == 0 {
			s.result.Damage, s.result.Case, s.result.Proven = "", 0, false
		} else if s.result.Case == 0 {
			s.result.Damage, s.result.Case, s.result.Proven = "table t", n.w.uid(), !n.dba.disputed
			for _, o := range n.w.nodes {
				s.badElsewhere[o.i] = o.pg.pages.bad
			}
		}
		for _, o := range n.w.nodes {
			s.heard = append(s.heard, o.pg.pages.result.Case)
		}
	}
	n.deliver(cluster.PagesChecked{Pages: s.result})
}

// switchForDamage is the agent's part of cluster.DamageSwitchover.
func (n *node) switchForDamage() {
	if !n.w.damagesPages {
		return
	}
	n.deliver(cluster.SwitchedForDamage{Timeline: n.switchedForDamage})
	v := n.st.View()
	if v.Damage.To == "" || n.dba.unlogged || !n.alive {
		return
	}
	n.checkDamageSwitchover(v)
	n.w.logf("%s: switches over for damage, to %s", n.id, v.Damage.To)
	n.switchedForDamage = v.ClusterState.Timeline
	n.deliver(cluster.SwitchedForDamage{Timeline: n.switchedForDamage})
	n.deliver(cluster.Command{Kind: cluster.Switchover, Node: v.Damage.To})
}

// checkDamageSwitchover checks that the target has no older damage, and that the role does not go round.
func (n *node) checkDamageSwitchover(v cluster.View) {
	to, chain := n.w.find(v.Damage.To), v.ClusterState.Chain
	if to.pg.pages.bad&n.pg.pages.badElsewhere[to.i] != 0 {
		n.w.fail("%s switches over for damage to %s, which has been damaged for longer", n.id, to.id)
	}
	for _, o := range n.w.nodes {
		isHeard := o == n || n.heartbeats[o.i].SwitchedForDamage == o.switchedForDamage
		for _, b := range chain[max(0, len(chain)-2):] {
			if isHeard && b.Timeline == o.switchedForDamage {
				n.w.fail("%s switches over for damage, although %s did so on timeline %d", n.id, o.id, b.Timeline)
			}
		}
	}
}

// damagePage damages the page with the node's number, so that two nodes never share one.
func (n *node) damagePage() {
	n.w.damagesPages = true
	n.pg.pages.bad |= 1 << n.i
}

// cloneSource returns the node that x reads, or nil if it or the primary does not answer.
func (n *node) cloneSource(x cluster.Reclone) *node {
	primary := n.source(x.Upstream)
	if primary == nil || x.Source.Node == "" {
		return primary
	}
	if s := n.w.find(x.Source.Node); s.up && n.w.both(n.i, s.i) && s.pg.running && !s.pg.primary && !s.still(onPG) {
		return s
	}
	return nil
}

// checkKeepsGoodPages checks that a rebuild for damage does not copy older damage over a good page.
func (n *node) checkKeepsGoodPages(x cluster.Reclone) {
	source, own := n.w.find(x.From().Node), n.pg.pages
	if x.ForDamage && source.pg.inc == x.From().Incarnation && source.pg.pages.bad&own.badElsewhere[source.i]&^own.bad != 0 {
		n.w.fail("%s replaces a good page with the damaged one of %s", n.id, source.id)
	}
}

// checkSoundFirst checks that no damaged or incompatible member is elected beside a sounder one
// that has the same WAL, or had time to fetch it.
func (w *World) checkSoundFirst(old, now cluster.ClusterState, reports []cluster.Report) {
	i := slices.IndexFunc(reports, func(r cluster.Report) bool { return r.Member == now.Primary && !r.SelfPromoted })
	if i < 0 || now.Timeline == old.Timeline {
		return
	}
	elected := reports[i]
	hadTime := w.now-w.truth.electingAt < 500 // far less than Timing.Veto
	for _, r := range reports {
		same := (r.End == elected.End || hadTime) && r.Replayable >= r.End && slices.Equal(r.History, elected.History) && !r.SelfPromoted
		sounder := !r.Damaged && (elected.Damaged || elected.Incompatible && !r.Incompatible)
		if same && sounder && old.InS(r.Member) && r.Qualified && !w.reportedLess(r) {
			w.fail("the damaged or incompatible %s is elected, although %s is sounder and has or could fetch the same WAL", now.Primary.Node, r.Member.Node)
		}
	}
}
