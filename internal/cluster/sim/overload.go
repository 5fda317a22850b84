package sim

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file models slow hosts. The agent and Postgres of an overloaded host take turns with its
// other processes, and its kernel answers all the time.

// overloadState is the load on one host.
type overloadState struct {
	stall  int    // the longest time for which the agent does not run; 0: no load
	run    uint64 // identifies the current overload
	logins bool   // they fill Postgres's listen queue
}

// Stalls that the agents must ride out, and ones that end in a failover.
const (
	unnoticedStall  = 300
	bearableStall   = 2400
	unbearableStall = 17000 // two thirds of it outlast Timing.SlowLimit
)

// generateStorm makes a schedule in which nothing goes wrong but load, and perhaps a power cut during it.
func generateStorm(seed uint64) Schedule {
	r := random{s: seed}
	s := Schedule{Seed: seed, K: 1, Nodes: []int{3, 3, 5}[r.n(3)]}
	s.Witness = s.Nodes == 3 && r.chance(0.3)
	if !s.Witness && r.chance(0.3) {
		s.Mode = cluster.Required
	}
	what := []string{"storm-primary", "storm-standbys", "storm-all", "storm-follows"}[r.n(4)]
	s.Faults = []Fault{{At: r.between(9000, 11000), What: what, For: chaosEnds}}
	if what == "storm-follows" {
		s.Faults[0].At = r.between(3000, 5000) // a second failover must fit in
	} else if r.chance(0.5) {
		s.Faults = append(s.Faults, Fault{At: r.between(15000, 28000), What: "power-primary", For: chaosEnds})
	}
	return s
}

// addOverload makes a host slow beside the other faults of every fifth schedule.
func (s *Schedule) addOverload(r *random) {
	if s.Seed%5 == 3 {
		s.Faults = append(s.Faults, Fault{At: r.between(1500, 25000), What: "overload", Node: r.n(s.Nodes), For: r.between(3000, 15000)})
	}
}

// storm applies a fault of generateStorm, and reports whether f was one.
func (w *World) storm(f Fault) bool {
	where, ok := strings.CutPrefix(f.What, "storm-")
	if !ok {
		return false
	}
	if where == "follows" {
		w.followPrimary(nil, nil)
		return true
	}
	for _, n := range w.nodes {
		if where == "all" || (where == "primary") == (n == w.primary()) {
			n.overload(bearableStall)
		}
	}
	w.undisturbed = w.primary()
	w.checkUndisturbed(w.state(), w.primary(), w.primary().pg.instance)
	return true
}

// checkUndisturbed fails if load alone changes the primary or its standbys, or ends its sessions.
func (w *World) checkUndisturbed(before cluster.ClusterState, primary *node, server uint64) {
	switch now := w.state(); {
	case w.calm || !primary.up:
		w.undisturbed = nil
		return
	case now.Epoch != before.Epoch:
		w.fail("load alone began an election")
	case slices.ContainsFunc(before.S, func(m cluster.Member) bool { return !now.InS(m) }):
		w.fail("load alone took a standby out of S")
	case primary.pg.instance != server || !primary.pg.running:
		w.fail("load alone stopped the primary")
	}
	w.after(100, func() { w.checkUndisturbed(before, primary, server) })
}

// followPrimary overloads whichever node accepts writes. It fails if a third one does so.
func (w *World) followPrimary(served []cluster.Epoch, loaded *node) {
	if w.calm {
		return
	}
	p := w.primary()
	v := p.st.View()
	earlierElection := loaded == nil && w.proposed > v.ClusterState.Epoch // proposed before any load, and still on its way
	if v.Open && !earlierElection && !slices.Contains(served, v.ClusterState.Named) {
		if served = append(served, v.ClusterState.Named); len(served) > 2 {
			w.fail("a failover that did not help was repeated")
		}
		if loaded != nil {
			loaded.relieve()
		}
		loaded = p
		p.overload(unbearableStall)
	}
	w.after(100, func() { w.followPrimary(served, loaded) })
}

// overload lasts until relieve or a power cut.
func (n *node) overload(stall int) {
	run, w := n.w.uid(), n.w
	n.slow = overloadState{stall: stall, run: run}
	var turns func(frozen *bool, longest int)
	turns = func(frozen *bool, longest int) {
		w.after(w.rnd.between(1100, 1600), func() {
			if n.slow.run != run {
				return
			}
			*frozen = true
			w.after(w.rnd.between(longest*2/3, longest), func() {
				if n.slow.run == run {
					*frozen = false
					n.thaw()
					turns(frozen, longest)
				}
			})
		})
	}
	turns(&n.agentFrozen, stall)
	turns(&n.pgFrozen, 900)
}

func (n *node) relieve() {
	if n.slow.stall != 0 {
		n.slow = overloadState{}
		n.w.unfreeze(n)
	}
}

// shed ends the sessions that overload a standby. In a storm, only the primary's loss justifies that.
func (n *node) shed() {
	if w := n.w; w.undisturbed != nil && w.undisturbed.up {
		w.fail("load alone ended the sessions of a standby")
	}
	n.relieve()
}

// probe is the write on a fresh connection.
func (n *node) probe() cluster.Event {
	p := &n.pg
	switch {
	case n.diskHung:
		return cluster.ProbeLate{Load: cluster.Load{CPUs: 1, Blocked: 1, Runnable: min(n.slow.stall, 45)}}
	case n.slow.stall != 0 && p.running && n.refuses() == cluster.RefusesNone && (n.pgFrozen || n.slow.stall == unbearableStall || n.w.rnd.n(4) < 3):
		return cluster.ProbeLate{LoggingIn: n.w.rnd.chance(0.5), Accepting: true, DiskWorks: true, Load: cluster.Load{CPUs: 1, Runnable: 45, ListenQueuesFree: !n.slow.logins}}
	case p.running && n.pgFrozen:
		return cluster.ProbeLate{LoggingIn: true, DiskWorks: true}
	}
	return cluster.Probed{OK: !p.running || !p.primary || !n.diskFull, Refuses: n.refuses()}
}

// ping is answered by a frozen host too, as if only its processes were stopped.
func (n *node) ping(x cluster.Ping) {
	w, o := n.w, n.w.find(x.To)
	postgres := x.Postgres && o.pg.running && w.dials(postgresPort, n.i, o.i)
	if gone := !o.alive; o.up && w.dials(agentPort, n.i, o.i) && (!gone || postgres) {
		n.tell(2, func() { n.deliver(cluster.Pinged{To: x.To, AgentGone: gone}) })
	}
}

// pingPostmaster is answered if Postgres gets a turn in the time that is left.
func (n *node) pingPostmaster(x cluster.PingPostmaster, left int) {
	switch o := n.w.find(x.To); {
	case left <= 0 || !n.alive || !o.up || !o.pg.running || o.slow.logins || !n.w.dials(postgresPort, n.i, o.i):
	case o.still(onPG):
		n.w.after(100, func() { n.pingPostmaster(x, left-100) })
	default:
		n.tell(2, func() { n.deliver(cluster.PostmasterPinged(x)) })
	}
}
