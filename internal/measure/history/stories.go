package history

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// An Effect is an incident that another one explains.
type Effect struct {
	Cause string `json:"cause"`
	Text  string `json:"text"`
}

const (
	mostEffects = 5
	// recurrence is the longest pause in an incident that comes back with the same statement.
	recurrence = time.Minute
)

func effectOf(i Incident) Effect {
	first, _, _ := strings.Cut(i.Text, ". ")
	return Effect{i.Cause, strings.TrimSuffix(first, ".") + "."}
}

// addEffects keeps one of each cause.
func (i *Incident) addEffects(effects ...Effect) {
	for _, e := range effects {
		known := e.Cause == i.Cause || e.Cause == diagnose.CauseScans && i.Changed || slices.ContainsFunc(i.Effects, func(x Effect) bool { return x.Cause == e.Cause })
		if !known && len(i.Effects) < mostEffects {
			i.Effects = append(slices.Clip(i.Effects), e)
		}
	}
}

// A depth says how much a cause explains.
type depth int

const (
	vague     depth = iota // sessions were busy
	saturated              // the CPUs were
	waiting                // they waited for one resource
	loaded                 // something brought more work
	named                  // a statement or a session did
	rooted                 // and this is why
)

var depths = map[string]depth{
	CauseLoad: vague, diagnose.CauseCPUWork: vague, diagnose.CauseUnknown: vague,
	diagnose.CauseCPU: saturated, diagnose.CauseClient: saturated,
	diagnose.CauseReads: waiting, diagnose.CauseIOPS: waiting, diagnose.CauseWrites: waiting, diagnose.CauseFlush: waiting, diagnose.CauseReplication: waiting,
	diagnose.CauseOtherLocks: waiting, diagnose.CauseScans: waiting,
	CauseTraffic: loaded, CauseOthers: loaded, CauseSurge: loaded,
	CauseDroppedIndex: rooted, CausePlanChange: rooted, CauseSchemaChange: rooted, CauseSettingChange: rooted, CauseMissingIndex: rooted,
	CauseStatistics: rooted, CauseBloat: rooted, diagnose.CauseVacuum: rooted, diagnose.CauseVacuumBehind: rooted,
}

func (i Incident) depth() depth {
	d, listed := depths[i.Cause]
	switch {
	case i.Victim:
		return vague
	case i.Cause == diagnose.CauseRowLocks && i.Acute && !i.passesOn():
		return rooted
	case !listed || i.lurks():
		return named
	}
	return d
}

// passesOn reports whether a lock queue's head is a young transaction, and so one of many.
func (i Incident) passesOn() bool {
	const youngS = 10
	return len(i.Sessions) > 0 && i.Sessions[0].TransactionS > 0 && i.Sessions[0].TransactionS < youngS
}

// lurks reports whether nothing shows that it has slowed anybody.
func (i Incident) lurks() bool {
	if i.Changed {
		return false
	}
	return i.Acute && !i.Stalls || slices.Contains(backlogs, i.Cause) && !i.Acute || i.Cause == diagnose.CauseRollbacks
}

var (
	// writers can bring about the aftermath.
	writers   = []string{CauseBulkWrite, diagnose.CauseCheckpoints, diagnose.CauseLongStatement, CauseSchemaChange, CauseTraffic, CauseSurge}
	aftermath = []string{diagnose.CauseLag, diagnose.CauseVacuumRunning, diagnose.CauseVacuumBehind, diagnose.CauseCheckpoints, CauseBulkWrite}
	// stoppers keep every writer waiting.
	stoppers = []string{diagnose.CauseNoStandby, diagnose.CauseSilentStandby}
)

// explains reports whether e can be an effect of i, or the same thing seen less clearly. It ignores their times.
func (i Incident) explains(e Incident) bool {
	prevails := cmp.Or(cmp.Compare(i.depth(), e.depth()), compareBools(!i.lurks(), !e.lurks()), compareBools(i.knowsChange(), e.knowsChange()), cmp.Compare(i.Cost, e.Cost)) >= 0
	switch {
	case i.Member != e.Member:
		return i.explainsOnOtherMember(e)
	case i.Cause == diagnose.CauseDeadlocks && e.Cause == diagnose.CauseRowLocks && e.passesOn():
		return 3*i.Cost >= e.Cost
	case i.Victim && e.depth() > vague:
		return false
	case i.sharesSession(e) || i.depth() >= loaded && i.Changed && i.sharesStatement(e) && e.Cause != diagnose.CauseDeadlocks:
		return prevails
	case i.Cause == diagnose.CauseLongStatement && i.sharesStatement(e):
		return e.depth() < rooted
	case i.Cause == diagnose.CauseVacuum: // it may last for days, in which much else can happen
		ofDeadRows := e.depth() == vague || slices.Contains(ofOwnWork, e.Cause) || e.isQueue()
		return e.Cause == diagnose.CauseVacuumBehind && !e.Changed || i.Changed && ofDeadRows && e.depth() < rooted
	case i.lurks():
		return i.Cause == diagnose.CauseRollbacks && e.Cause == diagnose.CauseLogins // clients connect again after an error
	case slices.Contains(stoppers, i.Cause):
		return e.depth() <= loaded || e.isQueue() || slices.Contains([]string{diagnose.CauseRowLocks, diagnose.CauseLongStatement, diagnose.CauseLag}, e.Cause)
	case i.Cause == diagnose.CauseConnections && !i.isQueue():
		return e.depth() <= saturated || e.Cause == diagnose.CauseRollbacks
	case i.Cause == diagnose.CauseLogins && (e.Cause == diagnose.CauseReplication || e.Cause == diagnose.CauseRollbacks):
		return false
	case e.depth() <= loaded:
		// A few windows of another symptom are chance.
		return prevails || i.Cost >= 3*e.Cost
	case e.Cause == diagnose.CauseConnections && e.lurks(): // a leak outlasts the story
		return e.Length() <= i.Length()
	case e.Cause == diagnose.CauseVacuumBehind && i.Acute && i.Stalls: // its transaction has kept the dead rows
		return i.Cost >= e.Cost
	case e.isQueue():
		return i.depth() >= waiting && (e.Cause != diagnose.CauseRowLocks || i.Cause == diagnose.CauseDeadlocks || i.depth() >= named && i.Cost >= e.Cost)
	case e.Cause == diagnose.CauseRollbacks:
		return slices.Contains([]string{diagnose.CauseRowLocks, diagnose.CauseDeadlocks, diagnose.CauseConflicts}, i.Cause) || i.Cost > e.Cost
	case slices.Contains(aftermath, e.Cause) && slices.Contains(writers, i.Cause):
		return e.lurks() || i.Cost >= e.Cost
	}
	// Beside a known cause, another statement is only the busiest of its victims.
	return (e.Cause == CauseHeavy || e.Cause == CauseSlower) && i.Cost >= 3*e.Cost
}

// explainsOnOtherMember joins a standby's session that holds vacuum back, and members that share a host or a load.
func (i Incident) explainsOnOtherMember(e Incident) bool {
	throughFeedback := i.Cause == diagnose.CauseVacuum && strings.Contains(i.Text, "hot_standby_feedback")
	if throughFeedback && (e.Cause == diagnose.CauseIdleInTransaction || e.Cause == diagnose.CauseLongStatement) {
		return true
	}
	return e.Cause == diagnose.CauseLag && slices.Contains(writers, i.Cause)
}

// isQueue reports whether sessions pile up, as they do behind anything slow.
func (i Incident) isQueue() bool {
	if i.Cause == diagnose.CauseConnections {
		return len(i.Sessions) == 0 || i.Sessions[0].State == "active"
	}
	return i.Cause == diagnose.CauseRowLocks && !i.Acute
}

// sharesSession reports whether both are about one session.
func (i Incident) sharesSession(o Incident) bool {
	hasOne := func(x Incident) bool {
		return len(x.Sessions) > 0 && x.Sessions[0].PID != 0 && x.Cause != diagnose.CauseConnections
	}
	return hasOne(i) && hasOne(o) && slices.ContainsFunc(i.Sessions, func(s diagnose.Session) bool { return s.PID == o.Sessions[0].PID })
}

// sharesStatement reports whether i names the statement that o blames.
func (i Incident) sharesStatement(o Incident) bool {
	if o.Statement() == "" {
		return false
	}
	// A text from the totals is a key already, and a second pass changes the end of a long one.
	key := func(s diagnose.Session) string { return diagnose.Session{Statement: s.Key()}.Key() }
	blamed := key(o.Sessions[0])
	return slices.ContainsFunc(i.Sessions, func(s diagnose.Session) bool { return key(s) == blamed })
}

// covers reports whether most of e's time is i's, or follows from it.
func (i Incident) covers(e Incident) bool {
	near := i.Widened(adjacent)
	switch {
	case !near.Overlaps(e.Span):
		return false
	case i.sharesSession(e) || i.Changed && i.sharesStatement(e), e.lurks() && !e.From.Before(near.From):
		return true
	}
	shared := i.Widened(diagnose.WindowLength).Length() + e.Length() - i.Widened(diagnose.WindowLength).union(e.Span).Length()
	return 2*shared >= e.Length()
}

func (i Incident) recurs(o Incident) bool {
	return i.Member == o.Member && i.Cause == o.Cause && i.sharesStatement(o) && i.Widened(recurrence+time.Second).Overlaps(o.Span)
}

// absorb makes e a part of i's story.
func (i *Incident) absorb(e Incident) {
	if !e.lurks() {
		i.Span = i.union(e.Span)
	}
	i.Cost, i.Peak = i.Cost+e.Cost, max(i.Peak, e.Peak)
	if i.Member != e.Member && i.Cause == diagnose.CauseVacuum {
		i.Sessions = slices.Concat(e.Sessions, i.Sessions)
		e.Text = "On " + e.Member + ": " + e.Text
	}
	// One that is about the same thing, or too short to matter, adds nothing to read.
	sameThing := e.Changed && i.sharesStatement(e) || i.sharesSession(e) && e.depth() >= named
	if !sameThing && !e.isBlip() && (e.Victim || e.depth() > vague && e.depth() != loaded) {
		i.addEffects(effectOf(e))
	}
	i.addEffects(e.Effects...)
}

// stories joins incidents that share a time and an explanation, and returns them with the worst first.
func stories(incidents []Incident) []Incident {
	all := slices.Clone(incidents)
	for _, joins := range []func(i, e Incident) bool{Incident.recurs, func(i, e Incident) bool { return i.covers(e) && i.explains(e) }} {
		for again := true; again; { // a story that has grown may cover more
			slices.SortStableFunc(all, func(x, y Incident) int {
				return cmp.Or(compareBools(x.lurks(), y.lurks()), cmp.Compare(y.depth(), x.depth()), cmp.Compare(y.Cost, x.Cost))
			})
			before := len(all)
			all = joinOnce(all, joins)
			again = len(all) < before
		}
	}
	all = slices.DeleteFunc(all, Incident.isBlip)
	slices.SortStableFunc(all, func(x, y Incident) int { return cmp.Compare(y.Cost, x.Cost) })
	return all
}

// isBlip reports whether it is one window of a symptom in which few sessions waited, as on any day.
func (i Incident) isBlip() bool {
	const fewSessions = 3
	if i.Cause == diagnose.CauseConnections && i.lurks() { // a pool that starts grows like a leak, but not for long
		return i.Length() < time.Minute
	}
	isSymptom := i.depth() <= loaded || i.Cause == diagnose.CauseLogins || i.Cause == diagnose.CauseRowLocks && !i.Acute
	return isSymptom && !i.Changed && i.Length() <= diagnose.WindowLength+time.Second && i.Cost < fewSessions*diagnose.WindowLength.Seconds()
}

// joinOnce gives each incident, from the last, to the first other one that joins it.
func joinOnce(all []Incident, joins func(i, e Incident) bool) []Incident {
	for n := len(all) - 1; n >= 0; n-- {
		for m := range all {
			if m != n && all[m].Widened(2*recurrence).Overlaps(all[n].Span) && joins(all[m], all[n]) {
				all[m].absorb(all[n])
				all = slices.Delete(all, n, n+1)
				break
			}
		}
	}
	return all
}
