package history

import (
	"context"
	"slices"
	"time"
)

// Path is that of a Request, on the admin socket and between agents.
const Path = "/history"

const (
	// Retention is how long the history is kept.
	Retention = 14 * day
	day       = 24 * time.Hour

	// The steps of the summaries' points.
	hourStep, dayStep = time.Minute, 10 * time.Minute
	mostPoints        = 240
)

// A Request asks for a period.
type Request struct{ Span }

// An Asker returns the period of a whole cluster.
type Asker func(context.Context, Request) (Period, error)

var steps = []time.Duration{10 * time.Second, 30 * time.Second, hourStep, 2 * time.Minute, 5 * time.Minute, dayStep, 30 * time.Minute, time.Hour, 2 * time.Hour}

func (q Request) step() time.Duration {
	for _, step := range steps {
		if q.Length() <= mostPoints*step {
			return step
		}
	}
	return steps[len(steps)-1]
}

// sumFiles adds up what the files have of a span. It reads the coarsest that suit the step.
func (l listing) sumFiles(span Span, step time.Duration) (*sum, error) {
	s := newSum(span, step)
	var covered time.Time                                         // the end of the last day whose summary was read
	for _, hour := range l.hours(span.Widened(2 * time.Minute)) { // a late window is in the file of its beginning
		if hour.Before(covered) {
			continue
		}
		wholeDay := Span{hour.Truncate(day), hour.Truncate(day).Add(day)}
		if name := l.summaries[dayName(hour)]; name != "" && step >= dayStep && span.contains(wholeDay) {
			count, err := l.read(name, s.add)
			if err != nil {
				return nil, err
			}
			if count > 0 {
				covered = wholeDay.To
				continue
			}
		}
		if err := l.addHour(s, hour, step); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (l listing) addHour(s *sum, hour time.Time, step time.Duration) error {
	whole, details := Span{hour, hour.Add(time.Hour)}, l.details[hourName(hour)]
	suffices := step >= hourStep && s.contains(whole)
	if name := l.summaries[hourName(hour)]; name != "" && (suffices || len(details) == 0 && s.Overlaps(whole)) {
		count, err := l.read(name, func(p Period) { s.add(p.within(s.Span)) })
		if count > 0 || err != nil {
			return err
		}
	}
	for _, name := range details {
		_, err := l.read(name, func(p Period) {
			if p.Overlaps(s.Span) {
				s.add(p)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// within drops what lies outside a span. The statements stay those of the whole period.
func (p Period) within(span Span) Period {
	step := time.Duration(p.StepS) * time.Second
	p.Points = slices.DeleteFunc(p.Points, func(x Point) bool { return !span.Overlaps(Span{time.Unix(x.Unix, 0), time.Unix(x.Unix, 0).Add(step)}) })
	p.Incidents = slices.DeleteFunc(p.Incidents, func(x Incident) bool { return !span.Overlaps(x.Span) })
	p.Events = slices.DeleteFunc(p.Events, func(x Event) bool { return !span.Overlaps(x.Widened(time.Second)) })
	p.PlanChanges = slices.DeleteFunc(p.PlanChanges, func(x PlanChange) bool { return x.To.Before(span.From) || x.To.After(span.To) })
	if p.Busiest != nil && !span.Overlaps(p.Busiest.Span) {
		p.Busiest = nil
	}
	return p
}

// hours returns the beginnings of the hours with files that overlap a span, in order.
func (l listing) hours(span Span) (hours []time.Time) {
	add := func(name string) {
		if hour, err := time.Parse(hourLayout, name); err == nil && span.Overlaps(Span{hour, hour.Add(time.Hour)}) {
			hours = append(hours, hour)
		}
	}
	for name := range l.details {
		add(name)
	}
	for name := range l.summaries {
		add(name)
	}
	slices.SortFunc(hours, time.Time.Compare)
	return slices.CompactFunc(hours, time.Time.Equal)
}

// Ranking is what cost the most in a period, and what has become slower.
type Ranking struct {
	Period
	Slower []Slowdown
	// Baseline is the time with which Slower compares. It is the first half of the period if nothing
	// earlier is recorded.
	Baseline Span
	Compared bool // the baseline has counted calls
}

// baselineLength is how far before a period its statements are compared.
const baselineLength = 7 * day

// Rank asks for a period and for its baseline.
func Rank(ctx context.Context, ask Asker, span Span) (r Ranking, err error) {
	if r.Period, err = ask(ctx, Request{span}); err != nil {
		return r, err
	}
	// The statements of a minute count for every period that has a part of it.
	r.Baseline = Span{span.From.Add(-baselineLength), span.From.Truncate(time.Minute)}
	before, err := ask(ctx, Request{r.Baseline})
	if err != nil {
		return r, err
	}
	now := r.Period
	if len(before.Statements) == 0 && len(r.Recorded) > 0 {
		recorded := r.Recorded[0].union(r.Recorded[len(r.Recorded)-1])
		r.Baseline = Span{recorded.From, recorded.From.Add(recorded.Length() / 2).Round(time.Minute)}
		if before, err = ask(ctx, Request{r.Baseline}); err != nil {
			return r, err
		}
		if now, err = ask(ctx, Request{Span{r.Baseline.To, span.To}}); err != nil {
			return r, err
		}
	}
	r.Compared = slices.ContainsFunc(before.Statements, func(s Statement) bool { return s.Calls > 0 })
	r.Slower = Slowdowns(before.Statements, now.Statements)
	return r, nil
}
