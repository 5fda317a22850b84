// Package text puts the history into words, for the terminal and the status page.
package text

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

const momentLayout = "Jan 2 15:04:05"

// Span names both ends in a zone, and the date once if it is the same.
func Span(s history.Span, zone *time.Location) string {
	from, to := s.From.In(zone), s.To.In(zone)
	switch {
	case from.Equal(to):
		return from.Format(momentLayout + " MST")
	case from.Format(time.DateOnly) == to.Format(time.DateOnly):
		return from.Format(momentLayout) + " to " + to.Format(time.TimeOnly+" MST")
	}
	return from.Format(momentLayout) + " to " + to.Format(momentLayout+" MST")
}

// Cause is an incident's title. diagnose calls every heavyweight lock a row lock.
func Cause(i history.Incident) string {
	if i.Cause == diagnose.CauseRowLocks {
		return "locks"
	}
	return i.Cause
}

// Where says when and where an incident was.
func Where(i history.Incident, zone *time.Location) string {
	text := fmt.Sprintf("%s (%s) on %s", Span(i.Span, zone), diagnose.Age(i.Length().Seconds()), i.Member)
	if i.Peak > 1 {
		text += fmt.Sprintf(", up to %d active sessions", i.Peak)
	}
	return text
}

// Event names an event, without its time.
func Event(e history.Event) string {
	switch e.Kind {
	case history.Alarm:
		return fmt.Sprintf("alarm %s on %s", e.Name, e.Member)
	case history.Crash:
		return fmt.Sprintf("on %s, %s", e.Member, e.Text)
	}
	return strings.TrimSpace(string(e.Kind) + " " + e.Text)
}

// Meanwhile names the background work during an incident, or returns "".
func Meanwhile(p history.Period, i history.Incident) string {
	var work []string
	for _, e := range p.Events {
		if e.Kind == history.Backup && e.Overlaps(i.Span) {
			work = []string{"a backup"}
		}
	}
	if i.Checkpointing {
		work = append(work, "a checkpoint")
	}
	if i.Vacuuming {
		work = append(work, "a vacuum")
	}
	if work == nil {
		return ""
	}
	return "At the same time: " + strings.Join(work, ", ") + "."
}

// PlanKind says how far a plan can be trusted.
func PlanKind(p history.Plan) string {
	if p.Generic {
		return "generic, so the one that ran may differ"
	}
	return "for the values of one call"
}

// JustBefore is a sentence on changes, or "".
func JustBefore(changes []history.Change, zone *time.Location) string {
	if len(changes) == 0 {
		return ""
	}
	var clauses []string
	for _, c := range changes {
		clauses = append(clauses, c.Text+" (by "+c.At.In(zone).Format(time.TimeOnly)+")")
	}
	return "Just before: " + strings.Join(clauses, "; ") + "."
}

// WholeMinutes says that a short period has the statements of the minutes around it too, or returns "".
func WholeMinutes(s history.Span, zone *time.Location) string {
	const negligibleFrom = 20 * time.Minute
	whole := history.Span{From: s.From.Truncate(time.Minute), To: s.To.Add(time.Minute - 1).Truncate(time.Minute)}
	if whole.Length() == s.Length() || s.Length() >= negligibleFrom {
		return ""
	}
	return "Statements are counted by the minute, so these are from " + Span(whole, zone) + "."
}

// Verdict is one sentence on a period. It calls no time quiet that was not recorded.
func Verdict(p history.Period, now time.Time) string {
	zone, n := now.Location(), len(p.Incidents)+p.Omitted
	switch {
	case n == 1:
		return "1 incident from " + Span(p.Span, zone) + "."
	case n > 1:
		return fmt.Sprintf("%d incidents from %s, the worst first.", n, Span(p.Span, zone))
	case len(p.Recorded) == 0:
		return "No primary was recorded from " + Span(p.Span, zone) + "."
	}
	recorded, text := p.Span, "No incident from "
	if len(Notable(p.Events)) > 0 || len(Caveats(p, now)) > 0 {
		text = "No incident in the samples from "
	}
	if beginsLate(p, now) {
		recorded.From = p.Recorded[0].From
		return text + Span(recorded, zone) + ". Nothing earlier was recorded."
	}
	return text + Span(recorded, zone) + "."
}

func beginsLate(p history.Period, now time.Time) bool {
	gaps := p.Gaps(now)
	return len(gaps) > 0 && gaps[0].From.Equal(p.From)
}

// Notable leaves out the backups.
func Notable(events []history.Event) (notable []history.Event) {
	for _, e := range events {
		if e.Kind != history.Backup {
			notable = append(notable, e)
		}
	}
	return notable
}

// Caveats are sentences on what the period lacks.
func Caveats(p history.Period, now time.Time) (caveats []string) {
	const mostGaps = 5
	if len(p.Missing) > 0 {
		caveats = append(caveats, "This lacks the history of "+strings.Join(p.Missing, " and of ")+".")
	}
	gaps := p.Gaps(now)
	if beginsLate(p, now) && len(p.Incidents) == 0 { // Verdict says it
		gaps = gaps[1:]
	}
	for _, gap := range gaps[:min(len(gaps), mostGaps)] {
		caveats = append(caveats, "No primary was recorded from "+Span(gap, now.Location())+".")
	}
	if len(gaps) > mostGaps {
		caveats = append(caveats, fmt.Sprintf("There are %d more such gaps.", len(gaps)-mostGaps))
	}
	return caveats
}

// WithoutTotals explains why statements have no calls.
const WithoutTotals = "pg_stat_statements was not loaded for a part of this time, so its figures come from samples. " +
	"Keep it in shared_preload_libraries if you set that. Otherwise the next `holdfast restart --rolling` loads it."

// Duration formats seconds with about three digits.
func Duration(seconds float64) string {
	switch {
	case seconds < 0.01:
		return fmt.Sprintf("%.2f ms", 1000*seconds)
	case seconds < 1:
		return fmt.Sprintf("%.0f ms", 1000*seconds)
	case seconds < 100:
		return fmt.Sprintf("%.1f s", seconds)
	}
	return diagnose.Age(seconds)
}

// Cost says what a statement took, out of the time of all.
func Cost(s history.Statement, totalS float64) string {
	text := fmt.Sprintf("%s (%.0f %%)", Duration(s.Seconds()), 100*s.Seconds()/max(totalS, 1e-9))
	switch {
	case s.Calls == 0:
	case s.Seconds() > 1.05*s.Ms/1000: // the samples have seen more than the calls account for
		return text + fmt.Sprintf(", of which %s executing %s", Duration(s.Ms/1000), calls(s))
	default:
		return text + ", " + calls(s)
	}
	return text + ", seen only in samples"
}

func calls(s history.Statement) string {
	if s.Calls == 1 {
		return "1 call"
	}
	return fmt.Sprintf("%.0f calls of %s", s.Calls, Duration(s.MeanMs()/1000))
}

// Details has what else stands out about a statement.
func Details(s history.Statement) string {
	const page = 8192
	var facts []string
	add := func(stands bool, fact string) {
		if stands {
			facts = append(facts, fact)
		}
	}
	add(s.Database != "" && !s.Elsewhere, "database "+s.Database)
	add(s.Database != "" && s.Elsewhere, "database "+s.Database+" and others")
	add(s.Role != "", "role "+s.Role)
	add(diagnose.IsPoolStatement(s.Text), "sent by holdfast's pool or another tool")
	add(s.LongestS >= 1, "longest "+diagnose.Age(s.LongestS))
	add(s.LockS > 0, diagnose.Age(s.LockS)+" in lock waits")
	add(s.Calls > 0 && s.Seconds()-s.LockS > 1+2*s.Ms/1000, "mostly in planning, commits or calls that failed")
	add(s.TempPages > 0, units.Bytes(page*s.TempPages)+" of temporary files")
	add(page*s.ReadPages >= 1<<20, units.Bytes(page*s.ReadPages)+" read")
	add(s.WALBytes >= 1<<20, units.Bytes(s.WALBytes)+" of WAL")
	return strings.Join(facts, ", ")
}

// Slowdown says how much slower a statement is.
func Slowdown(s history.Slowdown) string {
	return fmt.Sprintf("from %s to %s a call, in %.0f calls", Duration(s.BeforeMs/1000), Duration(s.NowMs/1000), s.Calls)
}
