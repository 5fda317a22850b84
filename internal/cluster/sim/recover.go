package sim

import (
	"errors"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// recoveryFile is an unfinished recovery on disk, with all that a rollback restores.
type recoveryFile struct {
	last    cluster.ClusterState
	roster  cluster.Membership
	disk    cluster.Disk
	voter   voter
	history *raft

	confirmedAt ms // for the invariants only
}

// consent is a confirmed recovery in the agent's memory.
type consent struct {
	change.Consent
	stage    change.RecoveryStage
	given    bool             // in this operating system process
	postgres cluster.Postgres // before the promotion
}

// hasQuorum reports whether n could read the cluster state now.
func (w *World) hasQuorum(n *node) bool {
	return slices.ContainsFunc(w.nodes, func(l *node) bool {
		return l.up && l.alive && !l.asleep() && l.voter.leader && w.both(n.i, l.i) && admitEachOther(n, l) && w.leadsMajority(l)
	})
}

// survey collects the facts for a recovery. serving is the ground truth that it must not miss:
// a reachable Postgres that accepts writes.
func (n *node) survey(members cluster.Membership, last cluster.ClusterState, pg cluster.Postgres, done func(s change.Survey, serving *node)) {
	w, hosts := n.w, n.hostsOf(members.Hosts)
	s := change.Survey{Self: n.id, Postgres: pg, Last: last, Mutation: w.sch.Mutation, Peers: make([]change.Peer, len(hosts))}
	if n.recovery == nil {
		s.Quorum, s.Voter = w.hasQuorum(n), n.disk.Voter
	}
	var serving *node
	for i, o := range hosts {
		s.Peers[i] = change.Peer{Name: o.id, Listening: o.up && !o.frozen && o.pg.running && w.both(n.i, o.i)}
		if s.Peers[i].Listening && o.pg.primary && o.pg.open {
			serving = o
		}
	}
	n.call(hosts, func(o *node) {
		p := &s.Peers[slices.Index(hosts, o)]
		p.Recovering = o.recovery != nil
		p.MovedOn = !p.Recovering && change.ListFor(o.roster, n.identity()).After(members)
		if p.Agent = o.roster.Admits(n.identity()); p.Agent {
			p.Blank, p.Voter, p.Quorum = change.IsBlank(o.disk), o.disk.Voter, o.voter.running && w.hasQuorum(o)
			if !o.witness && !o.starting {
				p.Postgres = o.look()
			}
		}
		if o == serving && !o.pg.open {
			serving = nil
		}
	}, func() { done(s, serving) })
}

// requestRecovery is `cluster recover --yes`.
func (n *node) requestRecovery(tries int) {
	if n.witness || n.starting || n.recovery != nil {
		return
	}
	last := n.voter.last().reg
	if last.Version == 0 {
		last.WantK, last.Mode = n.w.sch.K, n.w.sch.Mode
	}
	if !last.Membership.After(n.roster) {
		last.Membership = n.roster
	}
	n.survey(n.roster, last, n.look(), func(s change.Survey, _ *node) {
		err := change.CheckRecovery(s)
		switch {
		case n.recovery != nil:
		case errors.Is(err, change.ErrAlive) && tries > 0:
			n.tell(200, func() { n.requestRecovery(tries - 1) })
		case err != nil:
			n.w.logf("%s: recovery refused: %v", n.id, err)
		default:
			n.w.logf("%s: recovery confirmed", n.id)
			n.stopAgent()
			n.consent = consent{Consent: change.ConsentFor(s), stage: change.RecoveryConfirmed, given: true}
			n.recovery = &recoveryFile{last, n.roster, n.disk, n.voter, n.history, n.w.now}
			if !n.interrupted() {
				n.startAgent()
			}
		}
	})
}

// continueRecovery runs at the start of an agent that finds a recoveryFile.
func (n *node) continueRecovery() {
	f := n.recovery
	switch {
	case change.RollsBack(n.consent.stage, n.w.sch.Mutation):
		n.w.logf("%s: rolls the recovery back", n.id)
		n.steps(n.halt, func() {
			if p := &n.pg; n.history != f.history && p.exists && n.tl() == n.history.committed[0].reg.Timeline {
				p.selfPromoted = p.wal[p.hist[len(p.hist)-1].Fork].uid // it never led that timeline
			}
			n.voter, n.history = f.voter, f.history
			n.disk.Voter, n.disk.HasVoter = f.disk.Voter, f.disk.HasVoter
		}, func() { n.roster = f.roster }, func() {
			n.recovery = nil
			n.reinitialize()
		})
	case n.consent.stage == change.RecoveryPrepared:
		n.startCore()
	default:
		n.steps(func() {
			n.halt()
			n.pg.cred, n.credD, n.pg.durable = 0, 0, len(n.pg.wal)
			n.consent.postgres = n.look()
		}, func() { n.checkRecovery(n.prepareRecovery) })
	}
}

// checkRecovery surveys again, and rolls back if the consent no longer holds.
func (n *node) checkRecovery(then func(serving *node)) {
	n.survey(n.recovery.roster, n.recovery.last, n.consent.postgres, func(s change.Survey, serving *node) {
		if err := n.consent.Check(s); err != nil {
			n.w.logf("%s: recovery abandoned: %v", n.id, err)
			n.consent = consent{}
			n.reinitialize()
			return
		}
		then(serving)
	})
}

func (n *node) prepareRecovery(serving *node) {
	f, id := n.recovery, n.w.uid()
	r := change.Recovered(f.last, change.Survivor{Host: n.host(), Voter: id, Promise: n.disk.Promise, Postgres: n.consent.postgres, Release: n.version}, n.w.wall())
	r.Version = 1
	first := entry{term: 1, reg: r, ok: true, voters: []uint64{id}, from: -1, id: 1}
	n.steps(func() {
		n.history = &raft{committed: []entry{first}, lineage: f.history.lineage}
		n.voter = voter{id: id, log: []entry{first}, term: 1, commit: 1}
		n.disk.Voter, n.disk.HasVoter, n.disk.HasPromise = id, true, true
	}, func() { n.roster = r.Membership }, func() {
		n.consent.stage = change.RecoveryPrepared
		if change.CommitsEarly(f.last, r.Primary) {
			n.finishRecovery(serving)
		}
		n.reinitialize()
	})
}

// commitRecovery carries out cluster.CommitRecovery.
func (n *node) commitRecovery(id uint64) {
	n.checkRecovery(func(serving *node) {
		n.steps(func() { n.finishRecovery(serving) }, func() { n.deliver(cluster.Done{ID: id, OK: true}) })
	})
}

// finishRecovery checks the rules of a recovery, and makes its history the one that must win.
func (n *node) finishRecovery(serving *node) {
	w := n.w
	w.logf("%s: the recovery is final", n.id)
	if serving != nil {
		w.fail("%s recovered the cluster although %s was reachable and accepted writes", n.id, serving.id)
	}
	for _, a := range w.truth.acks {
		if a.at > n.recovery.confirmedAt && !n.consent.given && !n.pg.holds(a.lsn, a.uid) {
			w.fail("%s resumed a recovery and lost record %d, which was acknowledged after it was confirmed", n.id, a.lsn)
		}
	}
	n.recovery, n.consent, n.reader = nil, consent{}, false
	if n.roster.After(w.state().Membership) {
		w.truth.acks = slices.DeleteFunc(w.truth.acks, func(a ack) bool { return !n.pg.holds(a.lsn, a.uid) })
		w.raft = n.history
		w.truth.spent = w.state().Timeline
		clear(w.truth.content)
		delete(w.truth.liars, w.state().Primary)
	}
}
