// Package history keeps what a Postgres server did in the last two weeks: its load, its incidents
// and its statements. See DESIGN.md.
package history

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// Span is the time from From up to To.
type Span struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// Length is To less From.
func (s Span) Length() time.Duration { return s.To.Sub(s.From) }

// Overlaps reports whether the spans share a moment.
func (s Span) Overlaps(o Span) bool { return s.To.After(o.From) && s.From.Before(o.To) }

func (s Span) contains(o Span) bool { return !o.From.Before(s.From) && !o.To.After(s.To) }

// Widened adds time at both ends.
func (s Span) Widened(by time.Duration) Span { return Span{s.From.Add(-by), s.To.Add(by)} }

func (s Span) union(o Span) Span {
	if o.From.Before(s.From) {
		s.From = o.From
	}
	if o.To.After(s.To) {
		s.To = o.To
	}
	return s
}

// A Period is what is known of a span of time, from one window of one member up to two weeks of a
// cluster. Periods add up, so the same type is a record on disk, a summary and an answer.
type Period struct {
	Span
	StepS       int          `json:"step_s,omitempty"` // from one of Points to the next
	Points      []Point      `json:"points,omitempty"`
	Recorded    []Span       `json:"recorded,omitempty"` // in which a primary served clients, and was sampled
	Incidents   []Incident   `json:"incidents,omitempty"`
	Omitted     int          `json:"omitted_incidents,omitempty"` // the mildest, beyond mostIncidents
	Busiest     *Incident    `json:"busiest,omitempty"`           // the verdict on the window with the most load, even if that was harmless
	Events      []Event      `json:"events,omitempty"`
	Statements  []Statement  `json:"statements,omitempty"`
	PlanChanges []PlanChange `json:"plan_changes,omitempty"` // the latest, in the order of time
	// UntotalledS is the time in which clients worked on a server without pg_stat_statements.
	UntotalledS float64 `json:"without_totals_s,omitempty"`
	// Missing names the members that did not answer, each with the reason.
	Missing []string `json:"missing,omitempty"`
}

// maskValues removes the values that the files and the members of release 1.1 have in utility statements.
func (p *Period) maskValues() {
	for i := range p.Statements {
		p.Statements[i].MaskValues()
	}
	for i := range p.Incidents {
		p.Incidents[i].MaskValues()
	}
	if p.Busiest != nil {
		p.Busiest.MaskValues()
	}
}

// A Point has the sums and the peaks of one step.
type Point struct {
	Unix         int64              `json:"time"`
	PrimaryS     float64            `json:"primary_s,omitempty"`      // the recorded time
	Load         map[string]float64 `json:"load_session_s,omitempty"` // by diagnose's parts
	Peak         int                `json:"peak_sessions,omitempty"`  // on one member
	Transactions float64            `json:"transactions,omitempty"`
	WALBytes     float64            `json:"wal_bytes,omitempty"`
	CheckpointS  float64            `json:"checkpoint_s,omitempty"`
	VacuumS      float64            `json:"vacuum_s,omitempty"`

	// The highest values of a window.
	LagBytes float64 `json:"lag_bytes,omitempty"`
	ReadMs   float64 `json:"disk_read_ms,omitempty"`
	WriteMs  float64 `json:"disk_write_ms,omitempty"`
	FlushMs  float64 `json:"wal_flush_ms,omitempty"`

	// Of the fullest data disk.
	DiskSize float64 `json:"disk_bytes,omitempty"`
	DiskFree float64 `json:"disk_free_bytes,omitempty"`
}

func (p *Point) add(o Point) {
	if p.Load == nil {
		p.Load = map[string]float64{}
	}
	for part, seconds := range o.Load {
		p.Load[part] += seconds
	}
	p.PrimaryS += o.PrimaryS
	p.Transactions += o.Transactions
	p.WALBytes += o.WALBytes
	p.CheckpointS += o.CheckpointS
	p.VacuumS += o.VacuumS
	p.Peak, p.LagBytes = max(p.Peak, o.Peak), max(p.LagBytes, o.LagBytes)
	p.ReadMs, p.WriteMs, p.FlushMs = max(p.ReadMs, o.ReadMs), max(p.WriteMs, o.WriteMs), max(p.FlushMs, o.FlushMs)
	if o.DiskSize > 0 && (p.DiskSize == 0 || o.DiskFree < p.DiskFree) {
		p.DiskSize, p.DiskFree = o.DiskSize, o.DiskFree
	}
}

// EventKind is what happened in an Event.
type EventKind string

// The kinds of events.
const (
	Failover   EventKind = "failover"
	Switchover EventKind = "switchover"
	Backup     EventKind = "backup"
	Alarm      EventKind = "alarm"
	Crash      EventKind = "crash"
)

// An Event is something that the agent saw, and not the samples.
type Event struct {
	Span
	Kind   EventKind `json:"kind"`
	Member string    `json:"member"`
	Name   string    `json:"name,omitempty"` // of an alarm
	Text   string    `json:"text,omitempty"`
}

// The limits of one Period.
const (
	mostIncidents   = 200
	mostEvents      = 500
	mostStatements  = 500
	mostPlanChanges = 100
)

// adjacent is the longest pause within one incident or event.
const adjacent = 2*diagnose.WindowLength + time.Second

// sum adds periods up. Those of one member must come in the order of time.
type sum struct {
	Period
	points     map[int64]*Point
	statements statementSet
}

func newSum(span Span, step time.Duration) *sum {
	return &sum{Period: Period{Span: span, StepS: int(step.Seconds())}, points: map[int64]*Point{}, statements: statementSet{}}
}

func (s *sum) add(p Period) {
	for _, point := range p.Points {
		at := point.Unix - point.Unix%int64(s.StepS)
		if s.points[at] == nil {
			s.points[at] = &Point{Unix: at}
		}
		s.points[at].add(point)
	}
	s.Recorded = joinSpans(append(s.Recorded, p.Recorded...))
	for _, i := range p.Incidents {
		s.addIncident(i)
	}
	for _, e := range p.Events {
		s.addEvent(e)
	}
	if p.Busiest != nil && (s.Busiest == nil || p.Busiest.Weight > s.Busiest.Weight) {
		s.Busiest = p.Busiest
	}
	s.statements.add(p.Statements)
	s.PlanChanges = append(s.PlanChanges, p.PlanChanges...)
	s.Omitted += p.Omitted
	s.UntotalledS += p.UntotalledS
	s.Missing = append(s.Missing, p.Missing...)
}

func (s *sum) addEvent(e Event) {
	for i, earlier := range slices.Backward(s.Events) {
		lasts := e.Kind == Alarm || e.Kind == Backup
		if lasts && earlier.Kind == e.Kind && earlier.Member == e.Member && earlier.Name == e.Name && earlier.Widened(time.Second).Overlaps(e.Span) {
			s.Events[i].Span = earlier.union(e.Span)
			return
		}
	}
	s.Events = append(s.Events, e)
	if len(s.Events) > mostEvents { // a flapping alarm must not push a failover out
		oldest := max(slices.IndexFunc(s.Events, func(e Event) bool { return e.Kind == Alarm || e.Kind == Backup }), 0)
		s.Events = slices.Delete(s.Events, oldest, oldest+1)
	}
}

// result has the points and events in the order of time, and the rest with the worst first.
func (s *sum) result() Period {
	s.keepWorstIncidents()
	p := s.Period
	for _, at := range slices.Sorted(maps.Keys(s.points)) {
		p.Points = append(p.Points, *s.points[at])
	}
	slices.SortStableFunc(p.Events, func(x, y Event) int { return x.From.Compare(y.From) })
	slices.SortStableFunc(p.PlanChanges, func(x, y PlanChange) int { return x.To.Compare(y.To) })
	p.PlanChanges = p.PlanChanges[max(len(p.PlanChanges)-mostPlanChanges, 0):]
	s.statements.shrink(mostStatements)
	p.Statements = s.statements.costliest()
	return p
}

// Merge adds up the members' answers to one Request, and joins each cause with its effects.
func Merge(q Request, answers ...Period) Period {
	s := newSum(q.Span, q.step())
	for _, p := range answers {
		p.maskValues()
		s.add(p)
	}
	s.Incidents = stories(s.Incidents)
	return s.result()
}

// joinSpans sorts spans, and joins those that touch.
func joinSpans(spans []Span) []Span {
	slices.SortFunc(spans, func(x, y Span) int { return x.From.Compare(y.From) })
	joined := spans[:0]
	for _, s := range spans {
		if n := len(joined); n > 0 && s.From.Sub(joined[n-1].To) <= 2*time.Second {
			joined[n-1] = joined[n-1].union(s)
			continue
		}
		joined = append(joined, s)
	}
	return joined
}

// Gaps returns the parts of the period, up to now, in which no primary was recorded. It leaves out
// those of a few seconds, as at a switchover, and the window that is still open.
func (p Period) Gaps(now time.Time) (gaps []Span) {
	const shortest = 5 * time.Second
	end := slices.MinFunc([]time.Time{p.To, now.Add(-adjacent)}, time.Time.Compare)
	at := p.From
	for _, s := range append(slices.Clone(p.Recorded), Span{end, end}) {
		if s.From.Sub(at) >= shortest {
			gaps = append(gaps, Span{at, s.From})
		}
		if s.To.After(at) {
			at = s.To
		}
	}
	return gaps
}

// Sessions returns the mean number of active sessions in these parts during one of its points.
func (p Period) Sessions(at Point, parts ...string) (sessions float64) {
	for _, part := range parts {
		sessions += at.Load[part] / cmp.Or(at.PrimaryS, float64(p.StepS))
	}
	return sessions
}
