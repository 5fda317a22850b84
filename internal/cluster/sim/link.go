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

// openLinkSet goes on with a clone if this standby cannot link.
func (r *rebuild) openLinkSet(next func()) {
	up := r.source(r.upstream)
	if up == nil {
		r.copyFor(cluster.Member{}, 100, func() string { return "no source" }, next)
		return
	}
	r.set = up.linkSet
	if r.set != nil {
		facts := change.LinkFacts{Source: r.set.source, Upstream: r.upstream, Own: r.pg.stopped(), Sound: r.sound != 0 && r.sound == r.pg.inc, Mutation: r.w.sch.Mutation}
		if change.CheckLink(facts) == nil {
			next()
			return
		}
	}
	r.facts.After, r.facts.FailedLinks = "", change.LinkTries
	r.checkKeepsGoodPages(r.reclone)
	r.plan()
}

// linkFiles stages a directory of the new version that shares its tables with the old one.
func (r *rebuild) linkFiles() (why string) {
	up, wal := r.source(r.upstream), r.set.wal
	if up == nil || r.diskFull || !r.pg.exists {
		return "no source"
	}
	r.checkLinked(r.set)
	r.stage(postgres{major: majorOf(r.version), controlTL: wal[len(wal)-1].tl, pages: pageState{bad: r.pg.pages.bad}}, wal)
	r.w.logf("%s: has linked its files", r.node.id)
	r.w.Cover.Events["Linked"]++
	return ""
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
