package sim

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file has forced failovers, and what a person's consent to one excuses.

// forcedFailover is a naming that gave up what lies beyond an announcement.
type forcedFailover struct {
	epoch     cluster.Epoch
	announced cluster.Announcement
	mustKeep  archived
}

// givesUp reports whether a position lies beyond what was announced as safe.
func (f forcedFailover) givesUp(tl cluster.Timeline, lsn int) bool {
	return tl > f.announced.Timeline || tl == f.announced.Timeline && lsn > int(f.announced.LSN)
}

// force asks the raft leader what a failover would cost, and accepts after a pause.
func (w *World) force(pause ms) {
	for _, x := range w.nodes {
		if !x.alive || x.asleep() || !x.voter.leader {
			continue
		}
		a := w.announce(x, false)
		if a == nil && w.truth.archive.allowsUnreplayed {
			a = w.announce(x, true)
		}
		if a == nil {
			continue
		}
		if w.rnd.chance(0.5) {
			w.off(w.find(a.Candidate), 5000) // what was announced holds all the same
		}
		if pause == 0 {
			w.confirmForce(x, a)
		} else {
			x.tell(pause, func() { w.confirmForce(x, a) })
		}
		return
	}
}

// announce returns what a forced failover would keep, or nil after a refusal.
func (w *World) announce(leader *node, allowUnreplayed bool) *cluster.Announcement {
	w.orders++
	before := len(w.answers)
	leader.deliver(cluster.Command{ID: w.orders, Kind: cluster.FailoverAllowDataLoss, Offers: w.archiveOffers(leader), AllowUnreplayed: allowUnreplayed})
	for _, a := range w.answers[before:] {
		if a.Announcement != nil {
			w.logf("announced: %s", a.Text)
			w.truth.mustKeep[a.Announcement] = w.truth.archive.mustKeep(allowUnreplayed)
			return a.Announcement
		}
	}
	return nil
}

// confirmForce accepts the loss that a announces.
func (w *World) confirmForce(at *node, a *cluster.Announcement) {
	w.orders++
	c := cluster.Command{ID: w.orders, Kind: cluster.FailoverAllowDataLoss, Confirm: a}
	w.truth.consents = append(w.truth.consents, c)
	at.deliver(c)
}

// consentFor returns what a person has given up for the election of an epoch, if anything.
// A refused confirmation gives up nothing. Of several, the lowest announcement counts.
func (w *World) consentFor(epoch cluster.Epoch) (f forcedFailover, given bool) {
	var kept []archived
	for _, c := range w.truth.consents {
		refused := slices.ContainsFunc(w.answers, func(a cluster.Answer) bool { return a.ID == c.ID && !a.OK })
		if refused || w.electionAt(c.Confirm.Version) != epoch {
			continue
		}
		if !given || !f.givesUp(c.Confirm.Timeline, int(c.Confirm.LSN)) {
			f, given = forcedFailover{epoch: epoch, announced: *c.Confirm}, true
		}
		kept = append(kept, w.truth.mustKeep[c.Confirm])
	}
	if given {
		f.mustKeep = slices.MinFunc(kept, func(a, b archived) int { return len(a) - len(b) })
	}
	return f, given
}

// electionAt returns the epoch whose election was under way at a version of the cluster state,
// or began with the very next write. Otherwise it returns 0.
func (w *World) electionAt(version uint64) cluster.Epoch {
	for i := range w.raft.committed {
		r := &w.raft.committed[i].reg
		if r.Electing() && (r.Version == version || r.Version == version+1) {
			return r.Epoch
		}
	}
	return 0
}

// forgive checks a forced naming, and drops the acknowledgements that it loses beyond the announcement.
func (w *World) forgive(now cluster.ClusterState) {
	f, given := w.consentFor(now.Named)
	if !given {
		w.fail("%s is named by force in epoch %d, to which no consent applies", now.Primary.Node, now.Named)
		return
	}
	w.checkArchiveReplayed(w.primary(), f.mustKeep)
	w.truth.forced = append(w.truth.forced, f)
	w.truth.acks = slices.DeleteFunc(w.truth.acks, func(a ack) bool { return w.givenUp(f, a) })
}

// givenUp reports whether a is lost with the consent of f.
func (w *World) givenUp(f forcedFailover, a ack) bool {
	if !f.givesUp(a.tl, a.lsn) || w.primary().pg.holds(a.lsn, a.uid) {
		return false
	}
	w.excuse(ExcuseForcedFailover)
	return true
}
