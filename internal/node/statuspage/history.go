package statuspage

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/history/text"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
)

// historyView is what the template shows of a period.
type historyView struct {
	history.Period
	Live    bool
	Error   string // why there is no period
	Ranges  []choice
	Plots   string // as JSON
	Lanes   []lane
	Verdict string
	Caveats []string
	// Milder and Earlier are folded away.
	Worst, Milder   []incidentView
	Latest, Earlier []history.Event
	Costliest       []history.Statement
	TotalS          float64
	WholeMinutes    string               // a note on Costliest
	Replanned       []history.PlanChange // the newest first
}

type incidentView struct {
	history.Incident
	Meanwhile string
}

// FirstMilder is the number of the first of Milder.
func (v *historyView) FirstMilder() int { return len(v.Worst) + 1 }

// choice is a link to a period that ends now.
type choice struct {
	Name, Link string
	Current    bool
}

const (
	defaultRange = "24h"

	shownIncidents, shownStatements, shownEvents = 5, 10, 10
	shownFindings                                = 5 // of each kind
)

var ranges = []struct {
	key, name string
	length    time.Duration
}{
	{"15m", "15 min", 15 * time.Minute}, {"3h", "3 hours", 3 * time.Hour}, {defaultRange, "24 hours", 24 * time.Hour},
	{"7d", "7 days", 7 * 24 * time.Hour}, {"14d", "14 days", history.Retention},
}

// selection reads a page's query: from and to in Unix time, or last with the key of a range. It
// leaves out the future, and takes anything else for the default.
func selection(query url.Values, now time.Time) (span history.Span, key string) {
	from, fromErr := strconv.ParseInt(query.Get("from"), 10, 64)
	to, toErr := strconv.ParseInt(query.Get("to"), 10, 64)
	to = min(to, now.Unix())
	if cmp.Or(fromErr, toErr) == nil && from > 0 && from < to && to-from <= 2*int64(history.Retention.Seconds()) {
		return history.Span{From: time.Unix(from, 0), To: time.Unix(to, 0)}, ""
	}
	for _, r := range ranges {
		if r.key == query.Get("last") {
			return history.Span{From: now.Add(-r.length), To: now}, r.key
		}
	}
	return selection(url.Values{"last": {defaultRange}}, now)
}

// spanLink selects a span with some time around it.
func spanLink(s history.Span) string {
	s = s.Widened(max(s.Length()/4, time.Minute))
	return fmt.Sprintf("?from=%d&to=%d", s.From.Unix(), s.To.Unix())
}

// newHistoryView shows the period that a live page's query selects. A nil query is that of a snapshot.
func newHistoryView(ctx context.Context, ask history.Asker, query url.Values, now time.Time) *historyView {
	now = now.UTC()
	span, key := selection(query, now)
	v := &historyView{Live: query != nil}
	for _, r := range ranges {
		v.Ranges = append(v.Ranges, choice{r.name, "?last=" + r.key, r.key == key})
	}
	p, err := ask(ctx, history.Request{Span: span})
	if first := firstRecord(p); err == nil && key != "" && first.Sub(span.From) > span.Length()/10 {
		v.Caveats = []string{"Nothing was recorded from " + text.Span(history.Span{From: span.From, To: first}, time.UTC) + "."}
		p, err = ask(ctx, history.Request{Span: history.Span{From: first, To: span.To}})
	}
	if err != nil {
		v.Error = err.Error()
		return v
	}
	v.describe(p, now)
	if !v.Live {
		p = byTheMinute(ctx, ask, p)
	}
	plots, _ := json.Marshal(newPlots(p, now)) // its numbers came as JSON, so they are finite
	v.Plots = string(plots)
	return v
}

// firstRecord returns the beginning of the first sample or event, or the zero time.
func firstRecord(p history.Period) time.Time {
	var times []time.Time
	for _, s := range p.Recorded {
		times = append(times, s.From)
	}
	for _, e := range p.Events {
		times = append(times, e.From.Add(-time.Second)) // a span ends before its To, and so must not begin at an instant
	}
	for _, i := range p.Incidents {
		times = append(times, i.From)
	}
	if len(times) == 0 {
		return time.Time{}
	}
	return slices.MinFunc(times, time.Time.Compare)
}

// byTheMinute gives a period a point for each minute, into which a snapshot can zoom. After an error it keeps the coarse ones.
func byTheMinute(ctx context.Context, ask history.Asker, p history.Period) history.Period {
	const step, piece = 60, 4 * time.Hour // the longest period with that step
	if p.StepS <= step {
		return p
	}
	var points []history.Point
	for from := p.From.Truncate(time.Hour); from.Before(p.To); from = from.Add(piece) {
		part, err := ask(ctx, history.Request{Span: history.Span{From: from, To: from.Add(piece)}})
		if err != nil || part.StepS != step || len(part.Missing) > len(p.Missing) {
			return p
		}
		points = append(points, slices.DeleteFunc(part.Points, func(at history.Point) bool { return at.Unix < from.Unix() || at.Unix >= part.To.Unix() })...)
	}
	p.Points, p.StepS = points, step
	return p
}

func (v *historyView) describe(p history.Period, now time.Time) {
	v.Period, v.Lanes, v.Verdict = p, lanes(p), text.Verdict(p, now)
	v.Caveats = append(v.Caveats, text.Caveats(p, now)...)
	if p.UntotalledS > 0 {
		v.Caveats = append(v.Caveats, text.WithoutTotals)
	}
	var incidents []incidentView
	for _, i := range p.Incidents {
		incidents = append(incidents, incidentView{i, text.Meanwhile(p, i)})
	}
	worst := min(shownIncidents, len(incidents))
	v.Worst, v.Milder = incidents[:worst], incidents[worst:]
	events := text.Notable(p.Events)
	earlier := max(len(events)-shownEvents, 0)
	v.Earlier, v.Latest = events[:earlier], events[earlier:]
	v.Costliest, v.TotalS = p.Statements[:min(shownStatements, len(p.Statements))], history.TotalSeconds(p.Statements)
	v.WholeMinutes, v.Replanned = text.WholeMinutes(p.Span, time.UTC), slices.Clone(p.PlanChanges)
	slices.Reverse(v.Replanned)
}

// indexesView is what the template shows of a report.
type indexesView struct {
	indexes.Report
	Shown   []indexes.Finding
	Omitted int
}

func newIndexesView(ctx context.Context, ask indexes.Asker) *indexesView {
	r, err := ask(ctx)
	if err != nil {
		r.Error = err.Error()
	}
	v := &indexesView{Report: r}
	v.Shown, v.Omitted = r.First(shownFindings)
	return v
}
