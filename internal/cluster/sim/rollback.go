package sim

import (
	"reflect"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models `holdfast cluster rollback`. The decisions and their order are those of package change.

const (
	rollbackSilence = 5 * time.Second
	rollbackOverdue = 8 * time.Second
)

// rollbackState is what a host keeps for rollbacks.
type rollbackState struct {
	restored *postgres // the complete copy beside the data directory
	carried  carriedValues

	rollbackJob
}

// rollbackJob is in the agent's memory.
type rollbackJob struct {
	rollbacks         change.RollbackTracker
	beginningRollback bool
	withdrawn         bool
	discarding        bool
}

func newRollbackJob(m cluster.Mutation) rollbackJob {
	return rollbackJob{rollbacks: change.RollbackTracker{Silence: rollbackSilence, Overdue: rollbackOverdue, Mutation: m}}
}

// rollbackTruth is what the observer knows about rollbacks.
type rollbackTruth struct {
	archived   [][]rec // the histories that stopped primaries have uploaded
	bucketDown bool
	replaced   [][]rec // those that a rollback has replaced, oldest first
	kept       []rec   // the history that the last rollback elected
	givenUp    []ack   // only the archive has them

	carries map[uint64][]ack // by Rollback.Since, if it carries values forward: the records that apply them

	ended int                           // counts the rollbacks that were committed or abandoned
	shown map[cluster.Incarnation][]int // by copy: ended when an operator was shown it
	wal   map[cluster.Incarnation][]rec // of each copy
}

func (n *node) restoredCopy() cluster.Member {
	if n.restored == nil {
		return cluster.Member{}
	}
	return cluster.Member{Node: n.id, Incarnation: n.restored.inc}
}

// rollbackTarget returns the WAL up to the target: back commits ago, or with 0 all that the last rollback gave up.
func (w *World) rollbackTarget(back int) []rec {
	t, p := &w.truth, &w.primary().pg
	if back == 0 && len(t.replaced) > 0 {
		return t.replaced[len(t.replaced)-1]
	}
	if len(t.acks) == 0 {
		return nil
	}
	if a := t.acks[max(0, len(t.acks)-1-back)]; p.holds(a.lsn, a.uid) {
		return slices.Clone(p.wal[:a.lsn])
	}
	return nil
}

// requestRollback runs the command on the primary. The operator confirms after a pause.
func (n *node) requestRollback(back int, pause ms) {
	v, wal := n.st.View(), n.w.rollbackTarget(back)
	if !v.Open || wal == nil || change.CheckRollback(v.ClusterState) != nil {
		return
	}
	members := append(n.hostsOf(n.roster.Hosts), n)
	n.call(members, func(o *node) { o.restoreCopy(wal) }, func() {
		n.tell(400, func() {
			shown := n.w.truth.ended
			consent := change.RollbackConsent{After: n.st.View().ClusterState.Rollback.Since, History: historyOf(wal),
				To: cluster.Point{Timeline: wal[len(wal)-1].tl, End: cluster.LSN(len(wal))}, OldValues: back%8 == 7, Mutation: n.w.sch.Mutation}
			if n.st.View().ClusterState.Rollback.Phase == n.w.state().Rollback.Phase && !n.w.state().Rollback.Active() {
				n.tell(pause, func() { n.confirmRollback(consent, wal, shown) })
			}
		})
	})
}

// restoreCopy keeps a copy that ends at the same place, and replaces any other.
func (n *node) restoreCopy(wal []rec) {
	switch {
	case n.witness || n.starting || n.job.cloning || n.restored != nil && slices.Equal(n.restored.wal, wal):
	case n.restored != nil:
		n.discardCopy(func() { n.restoreCopy(wal) })
	default:
		n.steps(func() {}, func() {
			if n.restored != nil || n.job.cloning || n.diskFull {
				return
			}
			p := &postgres{exists: true, inc: cluster.Incarnation(n.w.uid()), major: n.pg.major, controlTL: wal[len(wal)-1].tl}
			for _, x := range wal {
				p.append(rec{tl: x.tl, uid: x.uid})
			}
			p.durable, p.replayed = len(wal), len(wal)
			n.restored, n.w.truth.wal[p.inc] = p, wal
		})
	}
}

func (n *node) confirmRollback(consent change.RollbackConsent, wal []rec, shown int) {
	if !n.st.View().Open || n.beginningRollback {
		return
	}
	n.beginningRollback = true
	n.call(append(n.hostsOf(n.roster.Hosts), n), func(o *node) {
		if o.restored != nil && !o.withdrawn && slices.Equal(o.restored.wal, wal) {
			consent.Copies = append(consent.Copies, o.restoredCopy())
		}
	}, func() {
		for _, m := range consent.Copies {
			n.w.truth.shown[m.Incarnation] = append(n.w.truth.shown[m.Incarnation], shown)
		}
		self := n.member()
		n.update(func(r *cluster.ClusterState) error { return change.BeginRollback(r, self, consent) }, func(r cluster.ClusterState, err error) {
			n.beginningRollback = false
			if err == nil {
				n.rollbacks.Begin(r.Rollback)
			}
		})
	})
}

// discardCopy is `holdfast cluster rollback --abort` on one member, or the copy's expiry.
func (n *node) discardCopy(then func()) {
	if n.restored == nil || n.discarding || n.starting {
		return
	}
	n.discarding = true
	restored := n.restoredCopy()
	end := func() { n.discarding, n.withdrawn = false, false }
	n.execute(change.DiscardCopy(n.w.sch.Mutation), func(step change.Step, next func()) {
		switch step {
		case change.WithdrawCopy:
			n.withdrawn = true
		case change.CheckCopyUnused:
			n.readState(func(r cluster.ClusterState, ok bool) {
				if ok && change.MayDiscardCopy(r, restored) {
					n.awaitDisk(restored, n.w.now+n.w.lifecycleRnd.between(0, 4000), next)
				} else {
					end()
				}
			})
			return
		case change.ForgetCopy:
			n.forgetCopy()
		case change.RemoveCopy:
		default:
			n.unknownStep(step)
		}
		next()
	}, func() { end(); then() })
}

// awaitDisk delays a discard until a time, or until the worst moment, when its copy is elected.
func (n *node) awaitDisk(restored cluster.Member, until ms, next func()) {
	if n.w.now >= until || n.w.state().Rollback.Elects(restored) {
		next()
		return
	}
	n.tell(1, func() { n.awaitDisk(restored, until, next) })
}

// forgetCopy checks that the cluster does not rely on the copy.
func (n *node) forgetCopy() {
	if r, restored := n.w.state(), n.restoredCopy(); n.restored != nil && (r.Primary == restored || r.InS(restored)) {
		n.w.fail("%s discards the copy that a rollback has elected", n.id)
	}
	n.restored = nil
}

// installCopy restarts the agent, whose next process swaps the directories.
func (n *node) installCopy() {
	n.w.logf("%s: installs its restored copy", n.id)
	restored := n.restored.inc
	n.executeOffline(change.InstallCopy(), func(step change.Step, next func()) {
		switch step {
		case change.StopPostgres:
			n.halt()
		case change.SavePending:
			n.pending = restored
		default:
			n.unknownStep(step)
		}
		next()
	})
}

func (n *node) swapCopy() {
	n.halt() // a server that somebody else has started
	n.complete, n.restored = n.restored, nil
	n.installStep(change.SwapData)
	n.w.Cover.Events["RolledBack"]++
}

// driveRollback runs in every agent beside the core.
func (n *node) driveRollback() {
	again := func() { n.tell(200, n.driveRollback) }
	if !n.st.View().ClusterState.Rollback.Active() && n.rollbacks.Idle() {
		again()
		return
	}
	f := change.RollbackFacts{Self: n.id, Now: n.w.wall(), Open: n.st.View().Open}
	n.call(append(n.hostsOf(n.roster.Hosts), n), func(o *node) {
		if v := o.st.View(); v.Known && !o.starting && admitEachOther(n, o) {
			m := change.RollbackMember{Node: o.id, Version: v.ClusterState.Version, Busy: v.Busy, Recloning: v.Recloning, Postgres: o.look()}
			if !o.withdrawn {
				m.Copy = o.restoredCopy().Incarnation
			}
			f.Members = append(f.Members, m)
		}
	}, func() {
		n.readState(func(r cluster.ClusterState, ok bool) {
			next := r.Clone()
			if ok && !n.beginningRollback {
				n.advanceRollback(&next, f)
			}
			if reflect.DeepEqual(next, r.Clone()) {
				again()
				return
			}
			n.proposeState(r, next, func(x cluster.ProposeDone) {
				if !n.interrupted() {
					n.deliver(cluster.Applied{Version: x.ClusterState.Version, Epoch: x.ClusterState.Epoch})
					again()
				}
			})
		})
	})
}

func (n *node) advanceRollback(r *cluster.ClusterState, f change.RollbackFacts) {
	since := r.Rollback.Since
	for _, step := range n.rollbacks.Advance(r, f) {
		switch step {
		case change.CancelTask, change.ResumeProxies: // a task may end before it is cancelled, and there are no proxies
		case change.SaveCarried:
			copies := r.Rollback.Copies
			n.tell(n.w.lifecycleRnd.between(0, 100), func() { n.saveCarried(since, copies) })
		case change.FinishArchive:
			n.tell(n.w.lifecycleRnd.between(0, 1000), func() { n.finishArchive(since) })
		default:
			n.unknownStep(step)
		}
	}
}

func (n *node) finishArchive(since uint64) {
	if n.w.truth.bucketDown || n.pg.running || !n.pg.exists {
		n.rollbacks.TaskEnded(since, cluster.Point{}, "the archive cannot catch up")
		return
	}
	wal := slices.Clone(n.pg.wal[:n.pg.durable])
	n.w.truth.archived = append(n.w.truth.archived, wal)
	n.w.truth.archive.store(wal)
	if n.interrupted() {
		n.w.Cover.Interrupted[change.FinishArchive]++
		return
	}
	n.rollbacks.TaskEnded(since, cluster.Point{Timeline: wal[len(wal)-1].tl, End: cluster.LSN(len(wal))}, "")
}

// applyRollback injects one of the faults of this file, and reports whether f names one.
func (w *World) applyRollback(f Fault, n *node) bool {
	switch f.What {
	case "roll-back": // To is how many commits it gives up at least; 0 undoes the last rollback
		p := w.primary()
		p.tell(0, func() { p.requestRollback(f.To, f.For) })
	case "discard-copy":
		n.tell(0, func() { n.discardCopy(func() {}) })
	case "bucket-down":
		w.truth.bucketDown = true
		w.after(f.For, func() { w.truth.bucketDown = false })
	default:
		return false
	}
	return true
}

// rollbackFaults are mixed into every rollback schedule.
var rollbackFaults = []string{"power-off", "power-off", "power-primary", "power-primary", "power-all", "kill-agent", "kill-agent", "kill-postgres", "isolate", "isolate-primary", "cut",
	"freeze-host", "freeze-agent", "freeze-primary", "wipe", "switchover", "fence", "reinit", "leave", "cluster-stop", "foreign-start", "interrupt", "discard-copy", "discard-copy",
	"bucket-down", "roll-back", "pause"}

// generateRollback makes a schedule around a rollback, and a second one that may undo it.
func generateRollback(seed uint64) Schedule {
	r := random{s: seed}
	s := Schedule{Seed: seed, Nodes: []int{3, 3, 3, 5}[r.n(4)], K: 1, Loss: []float64{0, 0, 0.02}[r.n(3)], Slow: []float64{0, 0, 0.02}[r.n(3)]}
	s.Witness = r.chance(0.2)
	s.Reader = s.Nodes == 5 && !s.Witness && r.chance(0.5)
	if r.chance(0.2) {
		s.Mode, s.K = cluster.Required, 1+r.n(s.Nodes/2)
	}
	at := r.between(8000, 11000)
	second := at + r.between(5000, 14000)
	s.Faults = []Fault{{at, "roll-back", 0, 1 + r.n(150), r.between(0, 500)}, {second, "roll-back", 0, r.n(2) * r.n(100), r.between(0, 500)}}
	if r.chance(0.5) { // a member, which may be a former primary, is away with commits that are given up
		s.Faults = append(s.Faults, Fault{At: at - r.between(3000, 5500), What: "power-off", Node: r.n(2) * r.n(s.Nodes), For: r.between(7000, 25000)})
	}
	if r.chance(0.3) {
		s.Faults = append(s.Faults, Fault{At: at + r.between(0, 3000), What: "lag-replay", Node: r.n(s.Nodes), For: r.between(2000, 9000)})
	}
	s.addInterruptions(at, r.n(2)*r.n(s.Nodes), 8)
	for range r.n(5) {
		around := []ms{at, at, second}[r.n(3)]
		s.Faults = append(s.Faults, Fault{around + r.between(-500, 3000), rollbackFaults[r.n(len(rollbackFaults))], r.n(s.Nodes), r.n(s.Nodes), r.between(300, 9000)})
	}
	return s
}
