package sim

import (
	"errors"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file models the archive's WAL, and its replay before a forced failover or a recovery.

// segmentRecords is how many records a replay appends in one step.
const segmentRecords = 16

// archive is the bucket's WAL. A schedule has one from its fault "ship-wal" on.
type archive struct {
	timelines map[cluster.Timeline][]rec // each from the first record on; nil without an archive
	missing   place                      // a record whose object is lost
	lag       ms                         // of an upload

	allowsUnreplayed bool // the person adds that consent when a command asks for it
}

// archived is a set of records, by their uid.
type archived map[uint64]bool

// applyArchive injects one of the faults of this file, and reports whether f names one.
func (w *World) applyArchive(f Fault) bool {
	switch a := &w.truth.archive; f.What {
	case "ship-wal":
		a.timelines, a.lag, a.allowsUnreplayed = map[cluster.Timeline][]rec{}, f.For, f.To == 1
	case "archive-gap": // To records before the end
		if wal := a.latest(); len(wal) > f.To+1 {
			lsn := len(wal) - 1 - f.To
			a.missing = place{wal[lsn-1].tl, lsn}
		}
	default:
		return false
	}
	return true
}

// ship uploads the WAL up to an acknowledged record, unless the primary stops first.
func (n *node) ship(lsn int) {
	t := &n.w.truth
	if t.archive.timelines == nil {
		return
	}
	wal := n.pg.wal[:lsn]
	n.on(onPG, t.archive.lag, func() {
		if !t.bucketDown {
			t.archive.store(wal)
		}
	})
}

// store adds a history, which includes the WAL of its ancestors.
func (a *archive) store(wal []rec) {
	for a.timelines != nil && len(wal) > 0 {
		tl := wal[len(wal)-1].tl
		for _, r := range wal[min(len(a.timelines[tl]), len(wal)):] {
			a.timelines[tl] = append(a.timelines[tl], rec{tl: r.tl, uid: r.uid})
		}
		wal = wal[:slices.IndexFunc(wal, func(r rec) bool { return r.tl == tl })]
	}
}

// latest returns the WAL of the highest timeline.
func (a *archive) latest() []rec {
	if len(a.timelines) == 0 {
		return nil
	}
	return a.timelines[slices.Max(slices.Collect(maps.Keys(a.timelines)))]
}

// span implements change.ArchivedWAL.Span.
func (a *archive) span(h []cluster.Branch, from cluster.LSN) (reach, end cluster.LSN) {
	wal := a.timelines[h[len(h)-1].Timeline]
	end = cluster.LSN(len(wal))
	if gap := a.missing; gap.lsn > int(from) && gap.lsn <= len(wal) && wal[gap.lsn-1].tl == gap.tl {
		return cluster.LSN(gap.lsn - 1), end
	}
	return max(from, end), end
}

// mustKeep returns what the archive has now, unless a person gives that up.
func (a *archive) mustKeep(allowUnreplayed bool) archived {
	if allowUnreplayed {
		return nil
	}
	all := archived{}
	for _, wal := range a.timelines {
		for _, r := range wal {
			all[r.uid] = true
		}
	}
	return all
}

// checkArchiveReplayed checks that a node which a person promotes has the acknowledged records that
// the archive had before the confirmation.
func (w *World) checkArchiveReplayed(n *node, mustKeep archived) {
	for _, a := range w.truth.acks {
		if mustKeep[a.uid] && w.lacks(n.member(), a) {
			w.fail("%s is promoted without the acknowledged record %d of timeline %d, which the archive has", n.id, a.lsn, a.tl)
		}
	}
}

// planReplay returns the archive's WAL from the first record up to the end of the replay.
func (n *node) planReplay(c change.Candidate) (wal []rec, problem string) {
	a := &n.w.truth.archive
	switch pg := c.Postgres; {
	case n.w.truth.bucketDown:
		return nil, "the bucket is down"
	case len(pg.History) == 0 || pg.Replayable < pg.End:
		return nil, "its own WAL is missing or damaged"
	}
	c.Mutation = n.w.sch.Mutation
	plan := change.PlanReplay(c, change.ArchivedWAL{Latest: historyOf(a.latest()), Span: a.span})
	if plan.Until == 0 {
		return nil, plan.Problem
	}
	wal = a.timelines[plan.History[len(plan.History)-1].Timeline][:plan.Until]
	if end := int(c.Postgres.End); !n.pg.holds(end, wal[end-1].uid) {
		return nil, "the archive differs from the local WAL"
	}
	return wal, plan.Problem
}

func (n *node) archiveOffer(c change.Candidate) cluster.ArchiveOffer {
	if n.w.truth.archive.timelines == nil {
		return cluster.ArchiveOffer{}
	}
	wal, problem := n.planReplay(c)
	offer := cluster.ArchiveOffer{Member: n.member(), Problem: problem}
	if len(wal) > 0 {
		offer.To = cluster.Point{Timeline: wal[len(wal)-1].tl, End: cluster.LSN(len(wal))}
	}
	return offer
}

// archiveOffers asks the members that an agent reaches.
func (w *World) archiveOffers(at *node) (offers []cluster.ArchiveOffer) {
	for _, n := range w.nodes {
		if w.truth.archive.timelines == nil {
			break
		}
		var offer cluster.ArchiveOffer
		if n.up && n.alive && !n.asleep() && !n.witness && w.both(at.i, n.i) {
			r := n.st.View().ClusterState
			offer = n.archiveOffer(change.Candidate{Postgres: n.look(), Chain: r.Chain})
			offer.For = r.Timeline
		}
		offers = append(offers, offer)
	}
	return offers
}

// replayArchive carries out cluster.ReplayArchive.
func (n *node) replayArchive(x cluster.ReplayArchive) {
	gen, promise := n.gen, n.st.View().Promise
	wanted := func() bool { return n.gen == gen && n.st.View().Promise == promise } // neither stopped nor recruited again
	n.appendArchived(change.Candidate{Postgres: n.look(), Chain: x.Chain}, wanted, func(err error) {
		d := cluster.Done{ID: x.ID, OK: err == nil}
		if err != nil {
			d.Why = err.Error()
		}
		n.tell(1, func() { n.deliver(d) })
	})
}

// appendArchived appends one segment at a time, so that any fault can interrupt it.
func (n *node) appendArchived(c change.Candidate, wanted func() bool, done func(error)) {
	p, inc := &n.pg, n.pg.inc
	wal, problem := n.planReplay(c)
	var step func()
	step = func() {
		switch {
		case len(wal) <= len(p.wal) && problem != "":
			done(errors.New(problem))
		case len(wal) <= len(p.wal):
			done(nil)
		case !wanted() || p.inc != inc || n.w.truth.bucketDown || n.diskFull || len(p.wal) == 0 || p.wal[len(p.wal)-1].uid != wal[len(p.wal)-1].uid:
			done(errors.New("interrupted"))
		default:
			for _, r := range wal[len(p.wal):min(len(wal), len(p.wal)+segmentRecords)] {
				n.w.checkNotGivenUp(n, r, c.Chain)
				p.append(r)
			}
			p.durable = len(p.wal)
			n.w.Cover.Events["SegmentReplayed"]++
			n.ifRunning(n.replay)
			n.seen()
			n.tell(n.w.lifecycleRnd.between(20, 300), step)
		}
	}
	n.tell(n.w.lifecycleRnd.between(20, 300), step)
}

// checkNotGivenUp checks a record before n appends it: the history that n knows must not have left its timeline.
func (w *World) checkNotGivenUp(n *node, r rec, chain []cluster.Branch) {
	for i := 1; i < len(chain); i++ {
		givenUp := chain[i].Rollback || chain[i].Forced
		if givenUp && chain[i-1].Timeline == r.tl && len(n.pg.wal) >= int(chain[i].Fork) && w.inChain(chain[i]) {
			w.fail("%s replays record %d of timeline %d, which was given up", n.id, len(n.pg.wal)+1, r.tl)
		}
	}
}

// inChain reports whether the cluster's history still has b.
func (w *World) inChain(b cluster.Branch) bool { return slices.Contains(w.state().Chain, b) }

// archiveFaults are mixed into every schedule with an archive.
var archiveFaults = []string{"bucket-down", "bucket-down", "archive-gap", "power-off", "kill-agent", "kill-postgres", "isolate", "cut", "freeze-agent", "transfer", "interrupt"}

// generateArchive leaves commits only on the primary and in the archive, and then loses the primary.
func generateArchive(seed uint64) Schedule {
	r := random{s: seed}
	weather := []float64{0, 0, 0.02, 0.1}
	s := Schedule{Seed: seed, Nodes: 3, K: 1, Loss: weather[r.n(3)], Twice: weather[r.n(4)], Slow: weather[r.n(3)]}
	add := func(at ms, what string, node, to int, d ms) {
		s.Faults = append(s.Faults, Fault{at, what, node, to, d})
	}
	add(0, "ship-wal", 0, r.n(2), []ms{10, 200, 600, 3000}[r.n(4)])
	at, behind := r.between(15000, 18000), r.between(7000, 13000)
	away, command := 1+r.n(2), "force"
	add(at-behind, "power-off", away, 0, behind+r.between(-300, 300))
	s.Witness = away == 1 && r.chance(0.5)
	if !s.Witness {
		add(at-5000, "fence", []int{0, 3 - away}[min(1, r.n(4))], 0, r.between(9000, 20000))
	}
	switch r.n(4) {
	case 0: // the member that is away also misses a timeline
		add(at-behind+3000, "switchover", 0, 0, 0)
	case 1: // or a rollback
		add(at-behind+4000, "roll-back", 0, 1+r.n(100), 100)
	}
	if r.chance(0.4) {
		command = "recover"
		add(at, "lose-majority", away, away, 16000)
	} else {
		add(at, "power-primary", 0, 0, r.between(5000, 20000))
	}
	for range r.n(3) {
		add(at+r.between(0, 7000), archiveFaults[r.n(len(archiveFaults))], r.n(s.Nodes), r.n(12), r.between(300, 5000))
	}
	for range 2 {
		at += r.between(2500, 6000)
		add(at, command, away, 0, 0)
	}
	return s
}
