package sim

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file models firewalls, which act on one port and in one direction.

type port uint8

const (
	agentPort port = iota
	postgresPort
)

// rule says which connections from one host to a port of another fail.
type rule uint8

const (
	passAll rule = iota
	blockNew
	blockAll
)

type firewall [2][8][8]rule

// dials reports whether i can open a connection to a port of j.
func (w *World) dials(p port, i, j int) bool { return w.both(i, j) && w.rules[p][i][j] == passAll }

// calls reports whether i's agent gets a new connection to j's, directly or by a call back.
func (w *World) calls(i, j int) bool {
	return w.dials(agentPort, i, j) || w.dials(agentPort, j, i) && !w.noCallBacks
}

// carries reports whether messages get from i to j. Open connections are taken to survive blockNew.
func (w *World) carries(i, j int) bool {
	return w.reach(i, j) && (w.rules[agentPort][i][j] != blockAll || w.calls(i, j))
}

// streams reports whether a standby's open connection to its upstream survives.
func (w *World) streams(standby, up int) bool { return w.rules[postgresPort][standby][up] != blockAll }

func (n *node) probeLink(x cluster.ProbeLink) {
	w, o := n.w, n.w.find(x.To)
	result := cluster.LinkProbed{To: x.To, Agent: o.alive && !o.asleep() && w.dials(agentPort, n.i, o.i),
		Either: o.alive && !o.asleep() && w.calls(n.i, o.i), Postgres: x.Postgres && o.up && !o.frozen && o.pg.running && !o.slow.logins && w.dials(postgresPort, n.i, o.i)}
	result.Accepted = o.up && o.alive && w.dials(agentPort, n.i, o.i)
	n.tell(5, func() { n.deliver(result) })
}

// block applies a fault named block-PORT-WAY or block-PORT-WAY-new. PORT is agent, postgres or both.
// WAY is in or out, for all peers of n; to, for n's connections to o; or between, for those of both.
func (w *World) block(what string, n, o *node) bool {
	if what == "no-call-backs" { // as behind address translation
		w.noCallBacks = true
		return true
	}
	words := strings.Split(what, "-")
	if len(words) < 3 || words[0] != "block" {
		return false
	}
	r := blockAll
	if words[len(words)-1] == "new" {
		r = blockNew
	}
	for _, from := range w.nodes {
		for _, to := range w.nodes {
			hit := map[string]bool{"in": to == n, "out": from == n, "to": from == n && to == o,
				"between": from == n && to == o || from == o && to == n}[words[2]]
			for p, name := range []string{"agent", "postgres"} {
				if hit && from != to && (words[1] == name || words[1] == "both") {
					w.rules[p][from.i][to.i] = max(r, w.rules[p][from.i][to.i])
				}
			}
		}
	}
	return true
}

// generateFirewall makes a schedule whose rules are never lifted, with other faults after them.
func generateFirewall(seed uint64) Schedule {
	r := random{s: seed}
	s := Schedule{Seed: seed, K: 1, Nodes: []int{3, 3, 3, 5}[r.n(4)]}
	s.Witness = s.Nodes == 3 && r.chance(0.3)
	if s.Nodes == 5 {
		s.K += r.n(2)
	}
	if r.chance(0.5) {
		s.Mode = cluster.Required
	}
	pick := func(words ...string) string { return words[r.n(len(words))] }
	at := r.between(3000, 6000)
	if r.chance(0.3) {
		s.Faults = append(s.Faults, Fault{What: "no-call-backs"})
	}
	for range 1 + r.n(2) {
		what := "block-" + pick("agent", "postgres", "both") + pick("-in", "-out", "-to", "-between", "-between") + pick("", "", "-new")
		s.Faults = append(s.Faults, Fault{At: at, What: what, Node: r.n(s.Nodes), To: r.n(s.Nodes)})
		at += r.between(0, 5000)
	}
	for range r.n(4) {
		what := pick("freeze-agent", "freeze-primary", "kill-agent", "kill-primary", "power-off", "power-primary", "switchover", "transfer")
		s.Faults = append(s.Faults, Fault{At: at, What: what, Node: r.n(s.Nodes), For: r.between(1000, 5000)})
		at += r.between(500, 6000)
	}
	return s
}

// majorityCanServe reports whether writes must resume despite the firewall: a majority can talk both
// ways on all ports, and safety lets it serve. It needs the primary, or else a promotion quorum.
func (w *World) majorityCanServe() bool {
	if w.rules == (firewall{}) {
		return true
	}
	r := w.state()
	for set := range 1 << len(w.nodes) {
		group := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return set>>n.i&1 == 0 })
		if 2*len(group) <= len(w.nodes) || !w.allTalk(group) {
			continue
		}
		need, possible := r.Quorum()
		standbys, hasPrimary := -1, false
		for _, n := range group {
			if !n.witness {
				standbys++
			}
			if r.InS(cluster.Member{Node: n.id, Incarnation: n.pg.inc}) {
				need--
			}
			hasPrimary = hasPrimary || n.id == r.Primary.Node
		}
		if (hasPrimary || possible && need <= 0) && (r.Mode == cluster.Preferred || standbys >= r.WantK) {
			return true
		}
	}
	return false
}

func (w *World) allTalk(group []*node) bool {
	for _, a := range group {
		for _, b := range group {
			if !w.dials(agentPort, a.i, b.i) || !a.witness && !b.witness && !w.dials(postgresPort, a.i, b.i) {
				return false
			}
		}
	}
	return true
}
