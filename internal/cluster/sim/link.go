package sim

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models standbys that link their files in a major upgrade.

// tableFiles is what a data directory's tables hold without replay.
type tableFiles struct {
	written int  // the records whose pages are on disk; pg_control names the last
	clean   bool // Postgres was shut down, and has not run since
}

// linkSet is what an upgraded primary keeps for its standbys.
type linkSet struct {
	source   change.LinkSource
	old, wal []rec // before and after pg_upgrade
}

// stopped is what pg_control shows.
func (p *postgres) stopped() change.Stopped {
	s := change.Stopped{System: uint64(cmp.Or(p.major, firstMajor)), Clean: p.files.clean, Checkpoint: cluster.LSN(p.files.written), End: cluster.LSN(p.replayed)}
	if at := min(p.files.written, len(p.wal)); at > 0 {
		s.Timeline = p.wal[at-1].tl
	}
	return s
}

// newLinkSet takes the primary's directory before pg_upgrade starts it.
func newLinkSet(old *postgres, converted cluster.Incarnation) *linkSet {
	end := cluster.LSN(len(old.wal))
	stopped := change.Stopped{System: old.stopped().System, Clean: true, Checkpoint: end, Timeline: old.wal[end-1].tl, End: end}
	return &linkSet{source: change.LinkSource{Old: stopped, Incarnation: converted}, old: slices.Clone(old.wal)}
}

// flushReplay is change.FlushReplay. It gives up on replay that stands still.
func (n *node) flushReplay(u cluster.Upgrade) {
	n.job.flushing = true
	n.tell(n.w.lifecycleRnd.between(0, 1500), func() {
		if p := &n.pg; p.running && !p.primary && !n.diskHung {
			n.replay()
			p.files.written = p.replayed
		}
		n.job.flushing = false
		n.job.TaskEnded(change.TaskResult{Of: u})
	})
}

// stopForRelease is a fast shutdown, which becomes an immediate one if it takes too long.
func (n *node) stopForRelease() {
	if p := &n.pg; p.running && !p.primary && !n.pgFrozen && !n.diskFull && !n.w.lifecycleRnd.chance(5*n.w.sch.Slow) {
		p.files = tableFiles{written: p.replayed, clean: true}
	}
	n.halt()
}

// soundDirectory is read before the agent changes its release.
func (n *node) soundDirectory() cluster.Incarnation {
	if n.otherMajor() || n.pg.pages.result.Damage != "" {
		return 0
	}
	return n.pg.inc
}

// link reports whether it answers x in place of a clone.
func (n *node) link(x cluster.Reclone) bool {
	p := &n.pg
	if !n.otherMajor() || cmp.Or(p.major, firstMajor) > majorOf(n.version) || n.cannotClone {
		return false
	}
	up := n.source(x.Upstream)
	if up == nil {
		n.longOp(x.ID, 100, func() cluster.Done { return n.withLook(false, "no source") })
		return true
	}
	set := up.linkSet
	if set == nil || change.CheckLink(change.LinkFacts{Source: set.source, Upstream: x.Upstream, Own: p.stopped(), Sound: n.sound != 0 && n.sound == p.inc, Mutation: n.w.sch.Mutation}) != nil {
		return false
	}
	n.copyFrom(x.Upstream, x.ID, n.w.lifecycleRnd.between(50, 600), func() cluster.Done {
		if n.source(x.Upstream) != up || up.still(onPG) || n.diskFull || !p.exists {
			return n.withLook(false, "no source")
		}
		n.w.checkKeepsOldData(n, true)
		n.checkLinked(set)
		old := *p
		n.pg = postgres{exists: true, inc: cluster.Incarnation(n.w.uid()), durSSN: old.durSSN, permit: old.permit, instance: old.instance, cred: old.cred,
			made: old.made + 1, major: majorOf(n.version), controlTL: set.wal[len(set.wal)-1].tl, pages: pageState{bad: old.pages.bad}}
		for _, r := range set.wal {
			p.append(r)
		}
		p.durable, p.replayed = len(p.wal), len(p.wal)
		n.disk.Incarnation, n.w.truth.cloned[n.i] = p.inc, true
		n.w.logf("%s: has linked its files", n.id)
		n.w.Cover.Events["Linked"]++
		return n.withLook(true, "")
	})
	return true
}

// checkLinked checks that a standby's tables are exactly those that pg_upgrade has linked.
func (n *node) checkLinked(set *linkSet) {
	p := &n.pg
	if p.replayed != p.files.written || !slices.EqualFunc(p.wal[:min(p.files.written, len(p.wal))], set.old, func(a, b rec) bool { return a.uid == b.uid }) {
		n.w.fail("%s links tables with the changes up to %d, and the primary's have those up to %d", n.id, p.files.written, len(set.old))
	}
	if p.pages.result.Damage != "" {
		n.w.fail("%s links tables that are known to be damaged", n.id)
	}
}
