package sim

import "github.com/holdfast-db/holdfast/internal/cluster"

// dbaFaults are consequences of ordinary administration that the write probe does not notice.
var dbaFaults = []string{"raise-limit", "lower-limit", "full-data-disk", "reach-reserve", "break-start", "promote-standby"}

// dbaState is what those faults leave on a host until it is repaired.
type dbaState struct {
	dataFull     bool // the WAL still has space
	cannotStart  bool // nor be promoted
	space        cluster.Space
	unlogged     bool // a switchover needs consent
	disputed     bool // damage here is only a disagreement of two copies
	incompatible bool // see cluster.Postgres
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
		n.dba.dataFull, n.dba.space = true, cluster.SpaceReserve
	case "low-space":
		n.dba.space = cluster.SpaceLow
	case "reach-reserve":
		n.dba.space = cluster.SpaceReserve
	case "break-start":
		n.dba.cannotStart = true
	case "other-locale":
		n.dba.incompatible = true
	case "unlogged-table":
		n.dba.unlogged = true
	case "dispute-page":
		n.dba.disputed = true
		n.damagePage()
	case "damage-page":
		n.damagePage()
	case "failing-disk":
		n.failingDisk = true
		n.damagePage()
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
	p.selfPromoted = first.uid
	p.durable, p.replayed = len(p.wal), len(p.wal)
}

// endsSelfPromoted reports whether pg_promote() began the last timeline here.
func (p *postgres) endsSelfPromoted() bool {
	return len(p.hist) > 1 && p.wal[p.hist[len(p.hist)-1].Fork].uid == p.selfPromoted
}

// checkSamePrefix checks that a standby appends WAL to the very records that its upstream has.
// Timeline numbers and forks can be equal after pg_promote() although the records differ.
func (n *node) checkSamePrefix(up *node) {
	p, q := &n.pg, &up.pg
	if end := len(p.wal); end > 0 && end <= len(q.wal) && p.wal[end-1].uid != q.wal[end-1].uid {
		n.w.fail("%s streams from %s, whose record %d differs from its own", n.id, up.id, end)
	}
}

// reported places what a standby received on chain: not what it wrote after pg_promote().
func reported(chain []cluster.Branch, r cluster.Report) (cluster.Position, int, bool) {
	if last := len(r.History) - 1; r.SelfPromoted {
		return cluster.Locate(chain, r.History[:last], r.History[last].Fork)
	}
	return cluster.Locate(chain, r.History, r.End)
}
