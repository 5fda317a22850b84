package sim

import (
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// chaos ends here; after that, everything is repaired and writes must come back.
const (
	chaosEnds = 34000
	calmLimit = 45000
)

// Result of one run.
type Result struct {
	Broken string // the invariant that did not hold; empty: all did
	At     int64  // when, in simulated milliseconds
	Cover  Coverage
}

// NewWorld makes a formed cluster in which a leads and the others are in S, or blank hosts if
// the schedule has Founders.
func NewWorld(s Schedule) *World {
	w := &World{sch: s, rnd: random{s: s.Seed ^ 0xabcdef}, Cover: NewCoverage(), nextUID: 1000, lifecycleRnd: random{s: s.Seed ^ 0x123456},
		raft: &raft{lineage: change.Lineage{Born: 1}}}
	w.truth.content = map[place]uint64{}
	w.truth.lost = map[cluster.Member]lostFlush{}
	w.truth.spent = 1
	w.truth.mustKeep = map[*cluster.Announcement]archived{}
	w.truth.carries = map[uint64][]ack{}
	w.truth.shown, w.truth.wal = map[cluster.Incarnation][]int{}, map[cluster.Incarnation][]rec{}
	w.truth.rest = map[proposal][]cluster.Report{}
	reg := cluster.ClusterState{Version: 1, Epoch: 1, Named: 1, Timeline: 1, LastTimeline: 1, K: s.K, WantK: s.K, Mode: s.Mode, ModeIsDefault: s.DefaultMode, CrossZone: s.Zones != "",
		Chain: []cluster.Branch{{Epoch: 1, Timeline: 1}}}
	var voters []uint64
	base := []rec{{1, 1, false}, {1, 2, false}, {1, 3, false}}
	for i := range s.Nodes {
		n := &node{w: w, i: i, id: cluster.NodeID('a' + rune(i)), up: true, rate: 1, boot: w.uid()}
		if s.Seed%16 == 8 && !w.quiet {
			n.busy = 300 // settings come into force late, for as long as it lives
		}
		n.witness = s.Witness && i == s.Nodes-1
		n.reader = s.Reader && i == s.Nodes-1
		if s.Absent && i == s.Nodes-1 || s.Founders > 0 && i >= s.Founders {
			n.memberID, n.uninstalled = "1", true
		}
		if n.uninstalled || s.Founders > 0 {
			n.pg = postgres{durSSN: cluster.SSN{K: 1}}
			w.nodes = append(w.nodes, n)
			continue
		}
		id := founderID(n)
		n.history, n.hasRead, n.hadDatabase = w.raft, true, true
		voters = append(voters, id)
		n.disk = cluster.Disk{HasPromise: true, HasVoter: true, Voter: id, Promise: 1}
		reg.Nodes = append(reg.Nodes, cluster.Node{ID: n.id, Voter: id, Witness: n.witness, Reader: n.reader, Zone: n.zone()})
		if !n.witness {
			inc := cluster.Incarnation(i + 1)
			n.disk.Incarnation = inc
			n.pg = postgres{exists: true, inc: inc, wal: slices.Clone(base), durable: 3, replayed: 3, primaryD: i == 0, controlTL: 1,
				durSSN: cluster.SSN{K: 1}}
			n.pg.hist = historyOf(n.pg.wal)
			m := cluster.Member{Node: n.id, Incarnation: inc}
			if i == 0 {
				reg.Primary = m
			} else if !n.reader {
				reg.S = append(reg.S, m)
			}
		}
		w.nodes = append(w.nodes, n)
	}
	for _, n := range w.nodes {
		n.roster = n.configured()
	}
	if s.Founders > 0 {
		w.raft.committed, w.truth.spent = []entry{{term: 1, ok: true, from: -1, id: 1}}, 0
		return w
	}
	for i, r := range base {
		w.content(r, i+1)
	}
	if s.K > len(reg.S) {
		reg.K = len(reg.S)
	}
	first := entry{term: 1, reg: reg, ok: true, voters: voters, from: -1, id: 1}
	w.raft.committed = []entry{first}
	for _, n := range w.nodes {
		if n.disk.HasVoter {
			n.voter = voter{id: uint64(n.i + 1), log: []entry{first}, term: 1, commit: 1}
		}
	}
	return w
}

func (w *World) begin() {
	for _, n := range w.nodes {
		n.on(onHost, w.rnd.between(0, 20), n.startAgent)
	}
	w.after(50, w.raftTick)
	w.after(1000, w.tellVoters)
}

// clients write wherever clients are allowed, all the time.
func (w *World) clients() {
	n := w.nodes[w.rnd.n(len(w.nodes))]
	if p := w.primary(); w.rnd.chance(0.4) {
		n = p
	}
	if n.up && !n.still(onPG) && n.pg.running && n.pg.primary && n.pg.open && !n.pg.stopping && !n.diskFull {
		w.client(n)
	}
	w.after(w.rnd.between(10, 90), w.clients)
}

func (w *World) client(n *node) {
	uid := w.uid()
	n.write(rec{tl: n.tl(), uid: uid}, &waiter{uid: uid})
}

// Run plays a schedule to its end, or to the first violation.
func Run(s Schedule, log func(at int64, text string)) Result {
	w := NewWorld(s)
	w.Log = log
	w.begin()
	w.after(100, w.clients)
	for _, f := range s.Faults {
		w.after(f.At, func() { w.apply(f) })
	}
	w.until(chaosEnds)
	if w.broken == "" {
		w.repair()
		w.until(chaosEnds + 1000)
		w.truth.first = 0
		for end := w.now + calmLimit; w.broken == "" && w.now < end && w.truth.first < 3; {
			w.until(w.now + 500)
		}
		if w.broken == "" && w.truth.first < 3 {
			w.checkOutage()
		}
		w.checkUpgradeEnds()
		w.checkRollbackEnds()
		w.checkZonesRestored()
		w.checkMembershipSettles()
	}
	w.Cover.Steps = w.steps
	return Result{Broken: w.broken, At: w.now, Cover: w.Cover}
}

func (w *World) until(t ms) {
	for w.broken == "" && w.step(t) {
	}
}

// repair ends all faults but the firewall's rules.
func (w *World) repair() {
	w.logf("faults are over")
	w.calm = true
	w.cut = [8][8]bool{}
	for _, n := range w.nodes {
		n.diskFull, n.diskHung, n.diskSlow, n.rejectLoad = false, false, false, false
		n.dba, n.load = dbaState{}, loadState{}
		n.cannotClone, n.tightDisk, n.pg.pages.bad = false, false, 0
		n.rate, n.deaf, n.pg.lagging, n.pg.blocked = 1, 0, false, ""
		n.dieNext, n.lateNext = false, false // who was to die over a write of its own may never have had one
		n.powerOn(50)
		if !n.alive {
			n.on(onHost, 50, n.startAgent)
		}
		n.relieve()
		w.unfreeze(n)
	}
	w.after(3000, func() {
		r, at := w.state(), w.firstMember()
		w.give(at, cluster.Command{Kind: cluster.Resume})
		for _, n := range r.Nodes {
			if n.Fenced {
				w.give(at, cluster.Command{Kind: cluster.Unfence, Node: n.ID})
			}
		}
	})
	w.after(9000, func() { // once more: the first may have met another write
		at := w.firstMember()
		for _, n := range w.state().Nodes {
			if n.Fenced || w.state().Paused {
				w.give(at, cluster.Command{Kind: cluster.Resume})
				w.give(at, cluster.Command{Kind: cluster.Unfence, Node: n.ID})
			}
		}
	})
}

func (w *World) firstMember() *node {
	for _, m := range w.state().Nodes {
		if n := w.find(m.ID); !n.rival() && !n.starting {
			return n
		}
	}
	return w.nodes[0]
}

func (w *World) give(n *node, c cluster.Command) {
	w.orders++
	c.ID = w.orders
	n.on(onAgent, 1, func() { n.deliver(c) })
}

// checkOutage fails a run in which writes did not resume, unless there is an excuse.
func (w *World) checkOutage() {
	e := w.outageExcuse()
	switch {
	case e != "":
		w.excuse(e)
	case !w.majorityCanServe():
		w.excuse(ExcuseFirewall)
	default:
		w.fail("no write is accepted although faults are over: %s", w.why())
	}
}

// outageExcuse returns why the disks that are left cannot serve, or "" if they can. It takes the
// primary's directory, or a promotion quorum with one member that can replay everything.
func (w *World) outageExcuse() Excuse {
	r := w.state()
	if r.Version == 0 {
		return ""
	}
	intact := func(m cluster.Member) bool {
		_, member := r.Node(m.Node)
		return member && w.has(m) && !w.amnesiac(m) && w.find(m.Node).disk.Incarnation == m.Incarnation
	}
	standbys := -1
	for _, n := range r.Nodes {
		if !n.Witness && !n.Reader && !n.Leaving && !w.find(n.ID).destroyed {
			standbys++
		}
	}
	if r.Mode == cluster.Required && standbys < r.WantK {
		return ExcuseTooFewStandbys
	}
	// A named primary on whose directory somebody ran Postgres before its promotion no
	// longer ends where its timeline begins: then it takes a promotion quorum.
	p := &w.find(r.Primary.Node).pg
	_, _, diverged := cluster.Locate(r.Chain, p.hist, cluster.LSN(len(p.wal)))
	if intact(r.Primary) && !diverged && (p.primaryD || p.replayable(len(p.wal)) == len(p.wal)) {
		return ""
	}
	survivors := slices.DeleteFunc(slices.Clone(r.S), func(m cluster.Member) bool { return !intact(m) })
	need, possible := r.Quorum()
	if !possible || len(survivors) < need {
		return ExcuseNoQuorum
	}
	if !slices.ContainsFunc(survivors, func(m cluster.Member) bool { return w.canReplayAll(&w.find(m.Node).pg, r) }) {
		return ExcuseNoCandidate
	}
	return ""
}

// canReplayAll reports whether p can replay its own WAL, and what it would fetch from a member of S that has the most.
func (w *World) canReplayAll(p *postgres, r cluster.ClusterState) bool {
	position := func(q *postgres) cluster.Position {
		pos, _, _ := cluster.Locate(r.Chain, q.hist, cluster.LSN(len(q.wal)))
		return pos
	}
	var holders []*postgres
	var top cluster.Position
	for _, m := range r.S {
		if !w.has(m) {
			continue
		}
		q := &w.find(m.Node).pg
		holders = append(holders, q)
		if top.Less(position(q)) {
			top = position(q)
		}
	}
	return slices.ContainsFunc(holders, func(q *postgres) bool {
		if position(q) != top {
			return false
		}
		fetched := *p
		if len(p.wal) < int(top.LSN) {
			fetched.wal = slices.Concat(p.wal, q.wal[len(p.wal):top.LSN])
		}
		return fetched.replayable(len(fetched.wal)) == len(fetched.wal)
	})
}

// why describes a cluster that does not move.
func (w *World) why() string {
	r := w.state()
	out := fmt.Sprintf("epoch %d, named %d, primary %s, S = %s, k = %d;", r.Epoch, r.Named, r.Primary.Node, members(r.S), r.K)
	for _, n := range w.nodes {
		v := n.st.View()
		out += fmt.Sprintf(" %s: %s end %d epoch %d alarms %v;", n.id, v.Phase, n.pg.durable, v.ClusterState.Epoch, v.Alarms)
	}
	return out
}

// Shrink drops faults and weather from a failing schedule for as long as it
// still fails.
func Shrink(s Schedule) Schedule {
	fails := func(t Schedule) bool { return Run(t, nil).Broken != "" }
	for again := true; again; {
		again = false
		for i := range s.Faults {
			t := s
			t.Faults = slices.Delete(slices.Clone(s.Faults), i, i+1)
			if fails(t) {
				s, again = t, true
				break
			}
		}
		for _, calm := range []func(*Schedule){
			func(t *Schedule) { t.Loss = 0 }, func(t *Schedule) { t.Twice = 0 }, func(t *Schedule) { t.Slow = 0 },
			func(t *Schedule) { t.CrashBetween = 0 },
		} {
			t := s
			calm(&t)
			if (t.Loss != s.Loss || t.Twice != s.Twice || t.Slow != s.Slow || t.CrashBetween != s.CrashBetween) && fails(t) {
				s, again = t, true
			}
		}
	}
	return s
}

// Watch plays a schedule and shows every step of every agent before it is made.
func Watch(s Schedule, see func(cluster.State, cluster.Event)) {
	w := NewWorld(s)
	w.watch = see
	w.begin()
	w.after(100, w.clients)
	for _, f := range s.Faults {
		w.after(f.At, func() { w.apply(f) })
	}
	w.until(chaosEnds)
}
