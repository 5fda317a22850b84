package change

import (
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Candidate is a data directory that a person is about to promote.
type Candidate struct {
	Postgres cluster.Postgres
	Chain    []cluster.Branch // the cluster's history, as far as it is known
	// Survivor means that Chain may be outdated, because the lost members may have gone on alone.
	Survivor bool
	Mutation cluster.Mutation
}

// Received returns the candidate's history and its end, without a timeline that pg_promote() began.
func (c Candidate) Received() ([]cluster.Branch, cluster.LSN) {
	h := c.Postgres.History
	if last := len(h) - 1; c.Postgres.SelfPromoted && last > 0 {
		return h[:last], h[last].Fork
	}
	return h, c.Postgres.End
}

// ArchivedWAL is a listing of the archive.
type ArchivedWAL struct {
	Latest []cluster.Branch // the history of the highest timeline that has WAL
	// Span returns how far the WAL along h runs without a gap from a position, and where the last of it ends.
	Span func(h []cluster.Branch, from cluster.LSN) (reach, end cluster.LSN)
}

// Replay is the archived WAL that a candidate appends to its own.
type Replay struct {
	History []cluster.Branch // along which it is read
	Until   cluster.LSN      // 0 if there is none; it may lie inside a record
	Problem string           // see cluster.ArchiveOffer
}

// restoreInstead is the way to commits that no replay brings.
const restoreInstead = "a new cluster from the archive may keep them, see docs/cluster/disaster-recovery.md"

// PlanReplay returns the archived WAL that continues the candidate's along the cluster's history.
// It never goes past a fork, because a rollback or a forced failover has given that WAL up. It never
// goes back either: a candidate whose WAL has left the history replays nothing.
func PlanReplay(c Candidate, a ArchivedWAL) Replay {
	own, end := c.Received()
	h, known := historyToFollow(c, own, a.Latest)
	if !known {
		return Replay{Problem: fmt.Sprintf("the archive's timeline %d is not in the cluster's history; %s", lastOf(a.Latest), restoreInstead)}
	}
	shared, common, diverged := cluster.Locate(h, own, end)
	diverged = diverged || c.Postgres.SelfPromoted
	var plan Replay
	var archived cluster.LSN // the end of the archive's WAL along h
	for n := max(common, 1); n <= len(h); n++ {
		reach, last := a.Span(h[:n], end)
		if n < len(h) && !c.Mutation.Is(cluster.ReplaysGivenUp) {
			reach, last = min(reach, h[n].Fork), min(last, h[n].Fork)
		}
		if last <= h[n-1].Fork { // the archive has nothing of this timeline
			continue
		}
		archived = max(archived, last)
		if !diverged && reach > max(end, plan.Until, h[n-1].Fork) {
			plan = Replay{History: h[:n], Until: reach}
		}
	}
	switch {
	case diverged && archived > shared.LSN:
		plan.Problem = fmt.Sprintf("its own WAL differs from the archive's after %s; %s", shared.LSN.Text(), restoreInstead)
	case !diverged && archived > max(end, plan.Until):
		plan.Problem = fmt.Sprintf("the archive has a gap at %s; %s", max(end, plan.Until).Text(), restoreInstead)
	}
	return plan
}

// historyToFollow returns the newest history that is the cluster's. known is false if the archive's contradicts it.
func historyToFollow(c Candidate, own, latest []cluster.Branch) (h []cluster.Branch, known bool) {
	h = c.Chain
	if c.Survivor && lastOf(own) > lastOf(h) {
		h = own
	}
	if lastOf(latest) > lastOf(h) {
		return latest, c.Survivor
	}
	_, common, _ := cluster.Locate(h, latest, 0)
	sameNumber := slices.ContainsFunc(h, func(b cluster.Branch) bool { return b.Timeline == lastOf(latest) })
	return h, !sameNumber || common == len(latest)
}

func lastOf(h []cluster.Branch) cluster.Timeline { return TimelineOf(cluster.Postgres{History: h}) }
