package history

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// withPlan adds what is known of a long statement, or of one at the head of a lock queue. Those have no totals until they end.
func (j *judge) withPlan(i Incident) Incident {
	if len(i.Sessions) == 0 {
		return i
	}
	head := i.Sessions[0]
	holdsLocks := i.Cause == diagnose.CauseRowLocks && head.State == "active" && !i.passesOn()
	if i.Cause != diagnose.CauseLongStatement && !holdsLocks {
		return i
	}
	if wait := head.Wait; wait != "" && !isAtWork(wait) {
		i.Victim = !holdsLocks && (strings.HasPrefix(wait, "Lock:") || wait == "IPC:SyncRep")
		return i
	}
	s := Statement{Usage: diagnose.Usage{Text: head.Key(), Database: head.Database}}
	c := j.culprit(suspect{Statement: s}, diagnose.Clues{}, i.From)
	if holdsLocks {
		if r := c.uncheckedKey(); r != nil {
			i.Text, i.Advice = i.Text+" "+r.text, r.advice
		}
		return i
	}
	i.Plan, i.JustBefore = c.plan.shown(), c.justBefore(false)
	if c.plan != nil && c.plan.replacedAt.After(i.From) && !c.isAfterOnset(c.plan.replacedSince) {
		i.Plan = new(c.plan.replaced)
	}
	if r := cmp.Or(c.uncheckedKey(), c.staleTable(staleShare)); r != nil {
		i.Cause, i.Text, i.Advice, i.Changed = r.cause, r.text+" "+i.Text, r.advice, true
	}
	return i
}

// isAtWork reports whether a wait event is part of a statement's own work.
func isAtWork(wait string) bool {
	kind, _, _ := strings.Cut(wait, ":")
	return kind == "IO" || kind == "LWLock" || kind == "IPC" && wait != "IPC:SyncRep"
}

// withFailing adds to a surge of rollbacks the statements that no longer succeed as often. Weight is the rate of the rollbacks.
func (j *judge) withFailing(i Incident) Incident {
	const mostNamed = 3
	failing := j.habits.fallen(i.Weight/3, j.failingSince.Add(-diagnose.WindowLength))
	slices.SortFunc(failing, func(x, y suspect) int {
		distance := func(s suspect) float64 { return math.Abs(s.usualRate - s.rate - i.Weight) }
		return cmp.Or(cmp.Compare(distance(x), distance(y)), cmp.Compare(x.Text, y.Text))
	})
	for _, s := range failing {
		if changed := j.culprit(s, diagnose.Clues{}, j.failingSince).justBefore(false); len(changed) > 0 {
			failing, i.JustBefore = []suspect{s}, changed
			i.Advice = "Review that change, and read the errors with `holdfast logs`."
			break
		}
	}
	for _, s := range failing[:min(len(failing), mostNamed)] {
		i.Sessions = append(i.Sessions, s.session())
	}
	if len(failing) > 0 {
		i.Text += fmt.Sprintf(" The first statement below succeeded %s times a second, against %s before.", figure(failing[0].rate), figure(failing[0].usualRate))
	}
	return i
}

// withApplication adds to each statement that the totals have named the application that was seen sending it.
func withApplication(i Incident, e diagnose.Evidence) Incident {
	applications := map[string]string{}
	for _, x := range slices.Concat(e.Activity...) {
		applications[x.Statement] = x.Application
	}
	for _, statement := range slices.Sorted(maps.Keys(applications)) {
		key := diagnose.Session{Statement: statement}.Key()
		for n, s := range i.Sessions {
			if s.PID == 0 && s.Application == "" && s.Statement == key {
				i.Sessions[n].Application = applications[statement]
			}
		}
	}
	return i
}
