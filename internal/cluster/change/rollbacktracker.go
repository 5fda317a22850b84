package change

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// RollbackTracker is what one agent process remembers about a rollback. Only the process that was
// given the consent can elect the copies.
type RollbackTracker struct {
	Silence  time.Duration // longer than a restart of an agent takes
	Overdue  time.Duration // longer than a stop and the upload of the last WAL take
	Mutation cluster.Mutation

	begun    uint64 // the Since of the rollback that this process began
	draining bool   // the proxies hold their clients
	stop     stopProgress
}

// stopProgress is forgotten when the phase cluster.RollbackStopping ends.
type stopProgress struct {
	since       uint64
	began       time.Time
	primaryAt   time.Time // when it last answered
	confirmedAt time.Time // when all copies that are needed last were
	saving      bool
	savedOn     []cluster.NodeID // the members that have stored the values to carry; nil until SaveCarried ends
	fencedAt    uint64           // a version of the cluster state in which the primary is fenced
	archiving   bool
	archived    cluster.Point
	failure     string
}

// RollbackFacts is what one agent observes during a rollback.
type RollbackFacts struct {
	Self    cluster.NodeID
	Members []RollbackMember // those that answer, with this one
	Now     time.Time
	Open    bool // this node accepts writes
}

// RollbackMember is an agent's report. It reads Version before the rest.
type RollbackMember struct {
	Node      cluster.NodeID
	Version   uint64 // of the cluster state on which it acts
	Busy      bool   // it is starting, stopping or rebuilding Postgres
	Recloning bool   // which discards its copy
	Postgres  cluster.Postgres
	Copy      cluster.Incarnation // its complete copy, or 0
}

// Begin records that this process has drained the proxies and committed BeginRollback.
// Advance must not see b before.
func (t *RollbackTracker) Begin(b cluster.Rollback) { t.begun, t.draining = b.Since, true }

// Idle reports whether Advance has nothing to do while no rollback is active.
func (t *RollbackTracker) Idle() bool { return !t.draining && t.stop.since == 0 }

// TaskEnded takes the result of FinishArchive for the rollback that began at since.
func (t *RollbackTracker) TaskEnded(since uint64, archived cluster.Point, failure string) {
	if t.stop.since == since {
		t.stop.archived, t.stop.failure = archived, failure
	}
}

// CarriedSaved takes the result of SaveCarried for the rollback that began at since.
func (t *RollbackTracker) CarriedSaved(since uint64, on []cluster.NodeID, failure string) {
	if t.stop.since == since {
		t.stop.savedOn, t.stop.failure = append([]cluster.NodeID{}, on...), failure
	}
}

// Advance edits r to enter the next phase, if the facts allow that. Every agent calls it repeatedly
// with a linearizable read. The steps are returned once, and do not depend on the write of r.
func (t *RollbackTracker) Advance(r *cluster.ClusterState, f RollbackFacts) (steps []Step) {
	if r.Version < t.begun { // read before Begin
		return nil
	}
	b := &r.Rollback
	stopping := b.Phase == cluster.RollbackStopping
	if !stopping || t.stop.since != b.Since {
		if t.stop.saving || t.stop.archiving {
			steps = append(steps, CancelTask)
		}
		t.stop = stopProgress{}
	}
	if t.draining && (!stopping || t.begun != b.Since) {
		steps, t.draining = append(steps, ResumeProxies), false
	}
	switch {
	case stopping:
		if t.stop.since == 0 {
			t.stop = stopProgress{since: b.Since, began: f.Now, primaryAt: f.Now, confirmedAt: f.Now}
		}
		steps = append(steps, t.advanceStopping(r, f)...)
	case b.Phase == cluster.RollbackStarting && f.Open && f.Self == r.Primary.Node:
		if own, answers := f.member(f.Self); answers && own.Version >= r.Version { // its report is of this epoch
			b.Phase, b.Ended, b.Opened = cluster.RollbackDone, f.Now.Unix(), cluster.Point{Timeline: r.Timeline, End: own.Postgres.End}
		}
	}
	return steps
}

func (t *RollbackTracker) advanceStopping(r *cluster.ClusterState, f RollbackFacts) []Step {
	b, p := r.Rollback, &t.stop
	primary, _ := r.Node(r.Primary.Node)
	if _, answers := f.member(r.Primary.Node); answers {
		p.primaryAt = f.Now
	}
	switch {
	case r.Epoch != b.Epoch:
		abandonRollback(r, "a failover interrupted it")
	case f.Self != r.Primary.Node && f.Now.Sub(p.primaryAt) > t.Silence:
		abandonRollback(r, "the primary became unreachable")
	case f.Self != r.Primary.Node:
	case t.begun != b.Since:
		abandonRollback(r, "the primary's agent was interrupted")
	case p.failure != "":
		abandonRollback(r, p.failure)
	case primary.Fenced:
		return t.advanceOnPrimary(r, f)
	default:
		return t.advanceSaving(r, f)
	}
	return nil
}

// advanceSaving fences the primary once the members that can succeed it have stored the values to
// carry forward. Those are read after its clients are gone. S can change until the fence.
func (t *RollbackTracker) advanceSaving(r *cluster.ClusterState, f RollbackFacts) []Step {
	p := &t.stop
	own, _ := f.member(f.Self)
	isClosed := own.Version >= r.Rollback.Since && !f.Open && own.Postgres.Running && !own.Postgres.AcceptsClients
	switch {
	case p.savedOn != nil:
		for _, m := range append([]cluster.Member{r.Primary}, r.S...) {
			_, hasCopy := copyOf(r.Rollback.Copies, m.Node)
			hasValues := slices.Contains(p.savedOn, m.Node) || t.Mutation.Is(cluster.ElectsWithoutCarried)
			if !hasCopy || !hasValues {
				abandonRollback(r, fmt.Sprintf("%s is synchronous, and has not stored the logins and sequences with a copy", m.Node))
				return nil
			}
		}
		p.confirmedAt = f.Now
		setFenced(r, f.Self, true)
	case f.Now.Sub(p.began) > t.Overdue:
		abandonRollback(r, "the logins and sequences were not read in time")
	case !p.saving && (isClosed || t.Mutation.Is(cluster.CarriesWhileOpen)):
		p.saving = true
		return []Step{SaveCarried}
	}
	return nil
}

// advanceOnPrimary elects the copies once the archive has all WAL of the stopped primary.
func (t *RollbackTracker) advanceOnPrimary(r *cluster.ClusterState, f RollbackFacts) []Step {
	p := &t.stop
	own, _ := f.member(f.Self)
	pg := own.Postgres
	p.fencedAt = cmp.Or(p.fencedAt, r.Version)
	stopped := own.Version >= p.fencedAt && !own.Busy && !pg.Running && !pg.AtLeast && pg.Incarnation == r.Primary.Incarnation
	end := cluster.Point{Timeline: TimelineOf(pg), End: pg.End}
	archived := stopped && (p.archived.Same(end) || t.Mutation.Is(cluster.GivesUpUnarchived))
	lost, unconfirmed := t.checkCopies(*r, f)
	if unconfirmed == "" {
		p.confirmedAt = f.Now
	}
	switch {
	case lost != "":
		abandonRollback(r, fmt.Sprintf("%s no longer has its restored copy", lost))
	case archived && unconfirmed == "":
		commitRollback(r, p.archived, f.Now, t.Mutation)
	case f.Now.Sub(p.confirmedAt) > t.Silence:
		abandonRollback(r, fmt.Sprintf("%s became unreachable", unconfirmed))
	case f.Now.Sub(p.began) > t.Overdue:
		abandonRollback(r, "the primary did not stop in time")
	case stopped && !p.archiving:
		p.archiving = true
		return []Step{FinishArchive}
	}
	return nil
}

// checkCopies names a member whose copy is needed and gone, and one that has yet to confirm its
// copy. A report counts once the member knows of the rollback, because it then discards nothing.
func (t *RollbackTracker) checkCopies(r cluster.ClusterState, f RollbackFacts) (lost, unconfirmed cluster.NodeID) {
	if t.Mutation.Is(cluster.ElectsUnconfirmedCopy) {
		return "", ""
	}
	for _, restored := range r.Rollback.Copies {
		switch m, _ := f.member(restored.Node); {
		case !NeedsCopy(r, restored.Node):
		case m.Version < r.Rollback.Since || m.Recloning:
			unconfirmed = restored.Node
		case m.Copy != restored.Incarnation:
			lost = restored.Node
		}
	}
	return lost, unconfirmed
}

func (f RollbackFacts) member(id cluster.NodeID) (RollbackMember, bool) {
	if i := slices.IndexFunc(f.Members, func(m RollbackMember) bool { return m.Node == id }); i >= 0 {
		return f.Members[i], true
	}
	return RollbackMember{}, false
}
