package sim

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file has the operations and accidents of a cluster's lifecycle, and their invariants.

// operate runs a `holdfast cluster` command on a node's agent.
func (w *World) operate(at *node, what string, target *node, k int) {
	report := func(_ cluster.ClusterState, err error) {
		if err != nil {
			w.logf("%s: %s: %v", at.id, what, err)
		}
	}
	fence := func(edit func(*cluster.ClusterState)) func(*cluster.ClusterState) error {
		return func(r *cluster.ClusterState) error { return change.Fence(r, edit) }
	}
	inTwoSteps := func(first, second func(*cluster.ClusterState)) {
		at.update(fence(first), func(_ cluster.ClusterState, err error) {
			if err == nil {
				at.tell(1000, func() { at.update(fence(second), report) })
			}
		})
	}
	set := func(mode *cluster.Mode, k int) {
		w.truth.modeRequested = w.truth.modeRequested || mode != nil
		at.update(func(r *cluster.ClusterState) error { return change.Set(r, mode, k, nil, at.roster) }, report)
	}
	at.tell(0, func() {
		switch what {
		case "k":
			set(nil, k)
		case "required":
			set(new(cluster.Required), 0)
		case "preferred":
			set(new(cluster.Preferred), 0)
		case "stop":
			inTwoSteps(change.StopPrimary, change.StopStandbys)
		case "start":
			inTwoSteps(change.StartStandbys, change.StartPrimary)
		case "leave":
			at.leave(target.id, report)
		case "recover":
			at.requestRecovery(10)
		}
	})
}

func (n *node) leave(name cluster.NodeID, done func(cluster.ClusterState, error)) {
	present := []cluster.Member{{Node: n.id, Incarnation: n.pg.inc}}
	n.call(n.hostsOf(n.roster.Hosts), func(o *node) {
		if o.pg.exists || o.witness {
			present = append(present, cluster.Member{Node: o.id, Incarnation: o.pg.inc})
		} else {
			present = append(present, cluster.Member{Node: o.id})
		}
	}, func() {
		n.update(func(r *cluster.ClusterState) error {
			_, err := change.Leave(r, name, present, n.roster)
			return cmp.Or(err, change.CheckNotPrimary(*r, name))
		}, done)
	})
}

// install is `cluster join`: the node gets its certificate and its agent starts.
func (n *node) install() {
	if n.uninstalled {
		n.uninstalled = false
		n.startAgent()
	}
}

// applyLifecycle injects an operation or an accident, and reports whether f names one.
func (w *World) applyLifecycle(f Fault, n, at *node) bool {
	others := slices.DeleteFunc(slices.Clone(w.nodes), func(o *node) bool { return o == n || o.i == f.To%len(w.nodes) && len(w.nodes) > 3 })
	switch f.What {
	case "set-k":
		w.operate(at, "k", nil, 1+f.To%2)
	case "set-mode":
		w.operate(at, []string{"preferred", "required"}[f.To%2], nil, 0)
	case "cluster-stop":
		w.operate(at, "stop", nil, 0)
		w.after(f.For, func() { w.operate(at, "start", nil, 0) })
	case "leave":
		w.operate(at, "leave", n, 0)
	case "join":
		n.install()
	case "recover":
		w.operate(n, "recover", nil, 0)
	case "upgrade":
		w.primary().tell(0, w.primary().requestUpgrade)
	case "abort-upgrade":
		n.job.Abort(n.st.View().ClusterState.Upgrade)
	case "no-clone":
		n.cannotClone = true
		w.after(f.For, func() { n.cannotClone = false })
	case "crash-in-rebuilds":
		n.crashes = true
	case "tight-disk":
		n.tightDisk = true
		w.after(f.For, func() { n.tightDisk = false })
	case "full-copy":
		n.fullCopy = true
	case "archive":
		n.hasArchive = true
	case "remove-wal":
		n.removeWAL()
	case "interrupt", "interrupt-agent": // its steps count once the earlier interruptions have happened
		n.interruptions = append(n.interruptions, interruption{1 + f.To, f.For, f.What == "interrupt-agent"})
	case "lose-majority": // all but n and, of more than three, one other
		for _, o := range others {
			w.off(o, f.For+w.lifecycleRnd.between(0, 1500))
		}
	case "stop-agents":
		for _, o := range others {
			if o.alive {
				o.restartAgent(f.For)
			}
		}
	case "snapshot":
		n.takeSnapshot()
	case "return-blank", "return-stale":
		w.returnChanged(f, n)
	default:
		return w.applyRollback(f, n) || w.applyArchive(f)
	}
	return true
}

// returnChanged cuts all power. n comes back first, and not as it was.
func (w *World) returnChanged(f Fault, n *node) {
	if !w.mayLose(n) || f.What == "return-stale" && n.snapshot == nil {
		return
	}
	for _, o := range w.nodes {
		if o != n {
			w.off(o, f.For+w.lifecycleRnd.between(0, 3000))
		}
	}
	if f.What == "return-stale" {
		n.restoreSnapshot()
	} else {
		n.wipe()
		n.hadDatabase = n.hadDatabase && f.To%4 == 0
	}
	w.after(300, func() { n.powerOn(100) })
}

// rivalLimit is how many seconds two histories may accept writes once their agents can meet.
const rivalLimit = 6

// checkOneWritable runs once a second.
func (w *World) checkOneWritable() {
	awake := func(n *node) bool { return n.up && n.alive && !n.asleep() && !n.diskHung && n.recovery == nil }
	lists := func(a, b *node) bool {
		return a.roster.Admits(b.identity()) || slices.Contains(a.hostsOf(a.roster.Former), b)
	}
	for _, x := range w.nodes {
		met := awake(x) && x.rival() && x.pg.running && x.pg.open && slices.ContainsFunc(w.nodes, func(y *node) bool {
			return awake(y) && y.history == w.raft && w.both(x.i, y.i) && (lists(x, y) || lists(y, x))
		})
		w.truth.rivalFor[x.i]++
		if !met {
			w.truth.rivalFor[x.i] = 0
		} else if w.truth.rivalFor[x.i] > rivalLimit {
			w.fail("%s keeps a second history writable although it can reach the cluster", x.id)
		}
	}
}

// checkNewVotes checks that a new member has data before it votes.
func (w *World) checkNewVotes(old, now cluster.ClusterState) {
	for _, m := range now.Nodes {
		if was, ok := old.Node(m.ID); ok && was.Voter == 0 && m.Voter != 0 && !m.Witness && !w.truth.cloned[w.find(m.ID).i] {
			w.fail("%s votes before it has cloned the primary", m.ID)
		}
	}
}

// checkMembershipSettles checks that joins and removals finish after the faults, and that no
// second history is left.
func (w *World) checkMembershipSettles() {
	unsettled := func() string {
		r := w.state()
		for _, n := range w.nodes {
			m, listed := r.Node(n.id)
			_, isHost := r.Membership.Host(n.id)
			switch {
			case n.destroyed:
			case listed && (m.Voter == 0 || m.Voter != n.voter.id):
				return string(n.id) + " does not vote"
			case m.Leaving && n.id != r.Primary.Node || isHost && !listed:
				return string(n.id) + " has not left"
			case listed && n.rival():
				return string(n.id) + " follows another history"
			}
		}
		return ""
	}
	for end := w.now + calmLimit; w.broken == "" && w.truth.first >= 3 && unsettled() != ""; w.until(w.now + 500) {
		if w.now >= end {
			w.fail("%s although faults are over: %s", unsettled(), w.why())
		}
	}
}

// lifecycleFaults are mixed into every lifecycle schedule.
var lifecycleFaults = []string{"power-off", "power-off", "power-primary", "kill-agent", "kill-agent", "kill-postgres", "isolate", "cut", "split", "freeze-host",
	"wipe", "switchover", "pause", "reinit", "leave", "leave", "set-k", "set-mode", "cluster-stop", "recover", "interrupt", "interrupt"}

// addInterruptions adds up to two short crashes of a node, each within a number of steps.
func (s *Schedule) addInterruptions(at ms, node, within int) {
	r := random{s: ^s.Seed}
	for range r.n(3) {
		s.Faults = append(s.Faults, Fault{at, []string{"interrupt", "interrupt-agent"}[r.n(2)], node, r.n(within), r.between(100, 1500)})
	}
}

// generateLifecycle makes a schedule around one story: a bootstrap, a replacement or a recovery.
func generateLifecycle(seed uint64) Schedule {
	r := random{s: seed}
	s := Schedule{Seed: seed, Nodes: 3 + 2*r.n(2), K: 1, Loss: []float64{0, 0, 0.02}[r.n(3)], Slow: []float64{0, 0, 0.02}[r.n(3)]}
	add := func(at ms, what string, node, to int, d ms) {
		s.Faults = append(s.Faults, Fault{at, what, node, to, d})
	}
	some, at := r.n(s.Nodes), r.between(2000, 6000)
	switch r.n(7) {
	case 0: // all founders start together
		s.Founders, s.Witness = s.Nodes, r.chance(0.3)
		for range 1 + r.n(3) {
			add(0, "interrupt", r.n(2)*r.n(s.Nodes), r.n(4), r.between(300, 5000))
		}
	case 1, 2: // one founder grows, and returns blank or stale
		s.Founders = 1
		add(0, "interrupt", 0, r.n(12), r.between(300, 2000))
		add(5900, "snapshot", 0, 0, 0)
		for i := 1; i < s.Nodes; i++ {
			add(r.between(6000, 8000), "join", i, 0, 0)
		}
		add(r.between(11000, 16000), "switchover", 0, 0, 0)
		at = r.between(14000, 22000)
		add(at, []string{"return-blank", "return-stale"}[r.n(2)], 0, r.n(4), r.between(1000, 9000))
		s.addInterruptions(at, 0, 10)
	case 3: // a dead host is replaced
		s.Nodes, s.Absent, some = 4, true, r.n(3)
		add(at, "power-off", some, 0, r.between(10000, 30000))
		add(at, "no-clone", 3, 0, r.between(0, 15000))
		add(at+r.between(0, 4000), "join", 3, 0, 0)
		add(at+r.between(4000, 12000), "kill-agent", 3, 0, 7000)
		add(at+r.between(4000, 20000), "leave", []int{some, 3}[r.n(2)], 0, 0)
	case 4, 5: // a majority is lost, or only seems to be
		other := r.n(s.Nodes)
		add(at, "lose-majority", some, other, r.between(4000, 14000))
		if r.chance(0.7) {
			add(at, "interrupt", some, r.n(12), r.between(500, 20000))
		}
		s.addInterruptions(at, some, 6)
		add(at+r.between(0, 6000), "recover", some, 0, 0)
		if r.chance(0.3) {
			add(at, "cut", some, other, r.between(5000, 20000))
		}
		add(at+r.between(0, 9000), "recover", []int{some, other}[r.n(2)], 0, 0)
	default: // a majority of the agents is down, and their Postgres is not
		add(at-1500, "pause", 0, 0, 20000)
		add(at, "stop-agents", some, r.n(s.Nodes), r.between(8000, 20000))
		add(at+r.between(0, 6000), "recover", some, 0, 0)
	}
	if r.chance(0.2) {
		s.Mode = cluster.Required
	}
	for range r.n(5) {
		add(r.between(500, 30000), lifecycleFaults[r.n(len(lifecycleFaults))], r.n(s.Nodes), r.n(s.Nodes), r.between(300, 7000))
	}
	return s
}
