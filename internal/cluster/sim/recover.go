package sim

import (
	"errors"
	"reflect"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// recoveryFile is an unfinished recovery on disk.
type recoveryFile struct {
	change.SavedRecovery

	// For the invariants only.
	history     *raft // before the recovery
	confirmedAt ms
	shown       []rec // the survivor's WAL up to the LSN that the person was shown
	mustKeep    archived
}

// formerLog is the Raft log that a recovery has moved away.
type formerLog struct {
	voter voter
	disk  cluster.Disk
}

// consent is a confirmed recovery in the agent's memory.
type consent struct {
	change.Consent
	stage    change.RecoveryStage
	given    bool             // in this operating system process
	postgres cluster.Postgres // before the promotion
}

// recoveryRun executes the steps of one list.
type recoveryRun struct {
	*node
	saved     *recoveryFile
	recovered cluster.ClusterState
	serving   *node // at the last survey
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
		p.Agent = o.roster.Admits(n.identity())
		if p.Agent {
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
	shown := slices.Clone(n.pg.wal[:n.pg.durable])
	n.survey(n.roster, last, n.look(), func(s change.Survey, _ *node) {
		s.Offer = n.archiveOffer(change.Candidate{Postgres: s.Postgres, Chain: last.Chain, Survivor: true})
		s.AllowUnreplayed = s.Offer.Problem != "" && n.w.truth.archive.allowsUnreplayed
		err := change.CheckRecovery(s)
		switch {
		case n.recovery != nil || n.consent.given:
		case errors.Is(err, change.ErrAlive) && tries > 0:
			n.tell(200, func() { n.requestRecovery(tries - 1) })
		case err != nil:
			n.w.logf("%s: recovery refused: %v", n.id, err)
		default:
			n.w.logf("%s: recovery confirmed", n.id)
			n.consent = consent{Consent: change.ConsentFor(s), stage: change.RecoveryConfirmed, given: true}
			if kept := s.Kept(); kept == s.Offer.To {
				shown = n.w.truth.archive.timelines[kept.Timeline][:kept.End]
			}
			mustKeep := n.w.truth.archive.mustKeep(s.AllowUnreplayed)
			run := &recoveryRun{node: n, saved: &recoveryFile{change.SavedRecovery{Last: last, Members: n.roster}, n.history, n.w.now, shown, mustKeep}}
			n.execute(change.ConfirmRecovery(), run.do, nil)
		}
	})
}

// resumeRecovery runs at every start of an agent.
func (n *node) resumeRecovery(then func()) {
	f := change.RecoveryFacts{FormerLog: n.former != nil, Members: n.roster, Stage: n.consent.stage, Consent: n.consent.Consent, Mutation: n.w.sch.Mutation}
	if n.recovery != nil {
		f.Saved = &n.recovery.SavedRecovery
	}
	steps := change.ResumeRecovery(f)
	if slices.Contains(steps, change.ForgetRecovery) {
		n.w.logf("%s: rolls the recovery back", n.id)
	}
	n.execute(steps, (&recoveryRun{node: n, saved: n.recovery}).do, then)
}

// commitRecovery carries out cluster.CommitRecovery.
func (n *node) commitRecovery(id uint64) {
	done := func() { n.deliver(cluster.Done{ID: id, OK: true}) }
	if n.recovery == nil {
		n.tell(0, done)
		return
	}
	n.execute(change.CommitRecovery(n.w.sch.Mutation), (&recoveryRun{node: n, saved: n.recovery}).do, done)
}

func (r *recoveryRun) do(step change.Step, next func()) {
	switch n := r.node; step {
	case change.DiscardFormerLog:
		n.former = nil
	case change.SaveRecovery:
		n.recovery = r.saved
	case change.UnlinkCredential:
		n.pg.cred, n.credD = 0, 0
	case change.StopPostgres:
		n.halt()
	case change.ReplayArchive:
		n.appendArchived(change.Candidate{Postgres: n.look(), Chain: r.saved.Last.Chain, Survivor: true}, func() bool { return true }, func(error) { next() })
		return
	case change.InspectWAL:
		r.inspectWAL(next)
		return
	case change.CheckConsent:
		r.checkConsent(next)
		return
	case change.MoveLog:
		n.former = &formerLog{n.voter, n.disk}
		n.removeLog()
	case change.RevokeMembers:
		n.roster = r.recovered.Membership
	case change.WriteLog:
		r.writeLog()
	case change.AwaitPromotion:
		n.consent.stage = change.RecoveryPrepared
	case change.FinishRecovery:
		n.finishRecovery(r.serving)
	case change.RemoveLog:
		if p := &n.pg; n.history != r.saved.history && p.exists && n.tl() == n.history.committed[0].reg.Timeline {
			p.selfPromoted = p.wal[p.hist[len(p.hist)-1].Fork].uid // it never led that timeline
		}
		n.history = r.saved.history
		n.removeLog()
	case change.RestoreLog:
		if n.former == nil || !n.noLogDir {
			n.w.fail("%s cannot rename its former Raft log", n.id)
			return
		}
		n.voter, n.disk.Voter, n.disk.HasVoter = n.former.voter, n.former.disk.Voter, n.former.disk.HasVoter
		n.former, n.noLogDir = nil, false
	case change.RestoreMembers:
		n.roster = r.saved.Members
	case change.ForgetRecovery:
		n.recovery = nil
	default:
		n.unknownStep(step)
	}
	next()
}

func (n *node) removeLog() {
	n.voter, n.disk.Voter, n.disk.HasVoter, n.noLogDir = voter{}, 0, false, true
}

// abandon lets the consent expire. The next start rolls back.
func (r *recoveryRun) abandon(why error) {
	r.w.logf("%s: recovery abandoned: %v", r.id, why)
	r.consent = consent{}
	r.reinitialize()
}

func (r *recoveryRun) inspectWAL(next func()) {
	r.pg.durable = len(r.pg.wal)
	r.consent.postgres = r.look()
	if err := change.CheckSurvivor(r.consent.postgres); err != nil {
		r.abandon(err)
		return
	}
	s := change.Survivor{Host: r.host(), Voter: r.w.uid(), Promise: r.disk.Promise, Postgres: r.consent.postgres, Release: r.version}
	r.recovered = change.Recovered(r.saved.Last, s, r.w.wall())
	r.recovered.Version = 1
	r.whole = []files{r.files()}
	next()
}

func (r *recoveryRun) checkConsent(next func()) {
	r.survey(r.saved.Members, r.saved.Last, r.consent.postgres, func(s change.Survey, serving *node) {
		if err := r.consent.Check(s); err != nil {
			r.abandon(err)
			return
		}
		r.serving = serving
		next()
	})
}

// writeLog runs a new voter for one write. It listens where the former one did.
func (r *recoveryRun) writeLog() {
	n, id := r.node, r.recovered.Nodes[0].Voter
	for _, o := range n.w.nodes {
		if o != n && o.voter.running && n.w.both(n.i, o.i) && admitEachOther(n, o) {
			n.w.fail("the Raft logs of two histories meet on %s and %s", n.id, o.id)
		}
	}
	first := entry{term: 1, reg: r.recovered, ok: true, voters: []uint64{id}, from: -1, id: 1}
	n.history = &raft{committed: []entry{first}, lineage: r.saved.history.lineage}
	n.voter, n.noLogDir = voter{id: id, log: []entry{first}, term: 1, commit: 1}, false
	n.disk.Voter, n.disk.HasVoter, n.disk.HasPromise = id, true, true
}

// finishRecovery checks the rules of a recovery, and makes its history the one that must win.
func (n *node) finishRecovery(serving *node) {
	w := n.w
	w.logf("%s: the recovery is final", n.id)
	if serving != nil {
		w.fail("%s recovered the cluster although %s was reachable and accepted writes", n.id, serving.id)
	}
	for i, r := range n.recovery.shown {
		if !n.pg.holds(i+1, r.uid) {
			w.fail("%s recovered the cluster without record %d, although everything up to %d was shown as kept", n.id, i+1, len(n.recovery.shown))
		}
	}
	for _, a := range w.truth.acks {
		if a.at > n.recovery.confirmedAt && !n.consent.given && !n.pg.holds(a.lsn, a.uid) {
			w.fail("%s resumed a recovery and lost record %d, which was acknowledged after it was confirmed", n.id, a.lsn)
		}
	}
	if n.history == n.recovery.history || !reflect.DeepEqual(n.roster, n.history.committed[0].reg.Membership) {
		w.fail("%s makes a recovery final without its Raft log and member list", n.id)
	}
	if n.roster.After(w.state().Membership) {
		w.checkArchiveReplayed(n, n.recovery.mustKeep)
	}
	n.recovery, n.consent, n.reader, n.whole = nil, consent{}, false, nil
	if n.roster.After(w.state().Membership) {
		before := len(w.truth.acks)
		w.truth.acks = slices.DeleteFunc(w.truth.acks, func(a ack) bool { return !n.pg.holds(a.lsn, a.uid) })
		if len(w.truth.acks) < before {
			w.excuse(ExcuseRecovery)
		}
		w.raft = n.history
		w.truth.spent = w.state().Timeline
		clear(w.truth.content)
		delete(w.truth.lost, w.state().Primary)
	}
}
