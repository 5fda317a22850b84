package text

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose/show"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// lines is more than any of these paragraphs takes.
const lines = 8

// Incidents lists those of a period. Unless all is set, the milder ones get one line each, or none.
func Incidents(p history.Period, now time.Time, all bool) string {
	inFull, inBrief, mostEvents := 5, 15, 20
	if all {
		inFull, mostEvents = len(p.Incidents), len(p.Events)
	}
	var b strings.Builder
	b.WriteString(termtext.Fit(Verdict(p, now), 2))
	for n, i := range p.Incidents[:min(len(p.Incidents), inFull+inBrief)] {
		if n <= inFull {
			b.WriteString("\n")
		}
		b.WriteString(termtext.Fit(fmt.Sprintf("%d. %s: %s", n+1, Cause(i), Where(i, now.Location())), 2))
		if n < inFull {
			b.WriteString(incident(p, i, now.Location()))
		}
	}
	if len(p.Incidents) > inFull {
		b.WriteString("Use --verbose for all incidents in full, or --at TIME for one.\n")
	}
	events := Notable(p.Events)
	if len(events) > 0 {
		b.WriteString("\nEvents\n")
	}
	if earlier := len(events) - mostEvents; earlier > 0 {
		events = events[earlier:]
		fmt.Fprintf(&b, "  (--verbose lists %d earlier ones)\n", earlier)
	}
	for _, e := range events {
		b.WriteString(termtext.Fit("  "+Span(e.Span, now.Location())+": "+Event(e), 2))
	}
	return b.String() + notes(Caveats(p, now))
}

func incident(p history.Period, i history.Incident, zone *time.Location) string {
	text := termtext.Fit("  "+i.Text+" "+Meanwhile(p, i), lines) + show.Sessions(i.Sessions) + plan(i.Plan, "  ")
	if len(i.JustBefore) > 0 {
		text += termtext.Fit("  "+JustBefore(i.JustBefore, zone), lines)
	}
	for _, e := range i.Effects {
		text += termtext.Fit("  Effect: "+e.Text, 3)
	}
	return text + termtext.Fit("  Next step: "+i.Advice, lines)
}

// plan shows both shapes if it has changed. p may be nil.
func plan(p *history.Plan, indent string) (text string) {
	steps := func(title, shape string) {
		text += termtext.Fit(indent+title+":", 2)
		for step := range strings.SplitSeq(shape, "\n") {
			text += termtext.Fit(indent+"    "+step, 1)
		}
	}
	switch {
	case p == nil:
	case p.Before == "":
		steps("Plan ("+PlanKind(*p)+")", p.Steps)
	default:
		steps("Plan before", p.Before)
		steps("Plan after ("+PlanKind(*p)+")", p.Steps)
	}
	return text
}

// Moment is Incidents for a short period. If that was quiet, it adds the verdict on its busiest
// window, and the nearest incident of the time around it.
func Moment(p, around history.Period, now time.Time) string {
	text := Incidents(p, now, true)
	if len(p.Incidents) > 0 {
		return text
	}
	if i := p.Busiest; i != nil {
		text += termtext.Fit("Verdict on the busiest moment: "+i.Text, lines) + show.Sessions(i.Sessions)
	}
	var nearest *history.Incident
	distance := func(i history.Incident) time.Duration { return max(i.From.Sub(p.To), p.From.Sub(i.To)) }
	for _, i := range around.Incidents {
		if nearest == nil || distance(i) < distance(*nearest) {
			nearest = &i
		}
	}
	if nearest != nil {
		text += termtext.Fit("The nearest incident is "+Cause(*nearest)+", "+Where(*nearest, now.Location())+".", 2)
	}
	return text
}

// Ranking lists up to limit statements of each kind.
func Ranking(r history.Ranking, now time.Time, limit int, withPlans bool) string {
	var b strings.Builder
	span, total := Span(r.Span, now.Location()), history.TotalSeconds(r.Statements)
	if len(r.Statements) == 0 {
		b.WriteString("No statement was recorded from " + span + ".\n")
	} else {
		b.WriteString(termtext.Fit("Statements took "+Duration(total)+" from "+span+". The costliest:", 2))
	}
	for n, s := range r.Statements[:min(limit, len(r.Statements))] {
		b.WriteString("\n" + statement(n, Cost(s, total), s))
		if withPlans {
			b.WriteString(plan(s.Plan, "   "))
		}
	}
	switch baseline := Span(r.Baseline, now.Location()); {
	case len(r.Slower) > 0:
		b.WriteString("\nSlower than from " + baseline + ":\n")
	case r.Compared:
		b.WriteString("\nNo statement is much slower than from " + baseline + ".\n")
	}
	for n, s := range r.Slower[:min(limit, len(r.Slower))] {
		b.WriteString("\n" + statement(n, Slowdown(s), s.Statement))
	}
	b.WriteString(planChanges(r.PlanChanges, now.Location(), limit))
	caveats := Caveats(history.Period{Missing: r.Missing}, now)
	if note := WholeMinutes(r.Span, now.Location()); note != "" && len(r.Statements) > 0 {
		caveats = append(caveats, note)
	}
	if r.UntotalledS > 0 {
		caveats = append(caveats, WithoutTotals)
	}
	return b.String() + notes(caveats)
}

// planChanges lists the latest, the newest first.
func planChanges(changes []history.PlanChange, zone *time.Location, limit int) (text string) {
	if len(changes) > 0 {
		text = "\nPlans that changed:\n"
	}
	for n := range min(limit, len(changes)) {
		c := changes[len(changes)-1-n]
		text += "\n" + termtext.Fit(fmt.Sprintf("%d. %s, database %s", n+1, Span(c.Span, zone), c.Database), 2) + termtext.Fit("      "+c.Statement, lines) + plan(&c.Plan, "   ")
		if len(c.JustBefore) > 0 {
			text += termtext.Fit("   "+JustBefore(c.JustBefore, zone), lines)
		}
	}
	return text
}

func statement(n int, cost string, s history.Statement) string {
	text := termtext.Fit(fmt.Sprintf("%d. %s", n+1, cost), 2)
	if details := Details(s); details != "" {
		text += termtext.Fit("   "+details, 2)
	}
	return text + termtext.Fit("      "+s.Text, lines)
}

func notes(sentences []string) (text string) {
	if len(sentences) > 0 {
		text = "\n"
	}
	for _, s := range sentences {
		text += termtext.Fit(s, lines)
	}
	return text
}
