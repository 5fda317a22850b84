package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// dbaFaults are consequences of ordinary administration that the write probe does not notice.
var dbaFaults = []string{"raise-limit", "lower-limit", "full-data-disk", "break-start", "promote-standby"}

// dbaState is what those faults leave on a host until it is repaired.
type dbaState struct {
	dataFull    bool // the WAL still has space
	cannotStart bool // nor be promoted
}

// applyDBA injects one of dbaFaults, and reports whether what names one.
func (w *World) applyDBA(what string, n *node) bool {
	switch what {
	case "raise-limit", "lower-limit":
		for _, x := range w.nodes {
			if !x.pg.running || x.pg.primary {
				continue
			}
			x.pg.restart = cluster.RestartOptional
			if what == "raise-limit" {
				x.pg.restart = cluster.RestartRequired
			}
		}
	case "full-data-disk":
		n.dba.dataFull = true
	case "break-start":
		n.dba.cannotStart = true
	case "promote-standby":
		n.promoteByHand()
	default:
		return false
	}
	return true
}

// promoteByHand is pg_promote() on a standby, which takes the next timeline number by itself.
func (n *node) promoteByHand() {
	p := &n.pg
	if !p.running || p.primary || p.replayable(len(p.wal)) != len(p.wal) {
		return
	}
	for _, r := range p.recv {
		n.endReceiver(r)
	}
	p.primary, p.primaryD, p.upstream, p.noReplay = true, true, upstream{}, 0
	first := rec{tl: n.tl() + 1, uid: n.w.uid()}
	p.append(first)
	p.durable, p.replayed = len(p.wal), len(p.wal)
	n.w.handPromoted = append(n.w.handPromoted, first.uid)
}

// handPromotedOn reports whether n still holds a timeline that pg_promote() began, and its number.
func (n *node) handPromotedOn() (cluster.Timeline, bool) {
	for _, r := range n.pg.wal {
		if slices.Contains(n.w.handPromoted, r.uid) {
			return r.tl, true
		}
	}
	return 0, false
}

// timelineContested reports whether pg_promote() took the number of the elected node's timeline.
// The agents cannot tell that from an elected node that lost WAL, so they must wait for an operator.
func (w *World) timelineContested() bool {
	r := w.state()
	elected := w.find(r.Primary.Node)
	return len(elected.pg.hist) > 0 && elected.tl() != r.Timeline && slices.ContainsFunc(w.nodes, func(n *node) bool {
		tl, ok := n.handPromotedOn()
		return ok && tl == r.Timeline
	})
}
