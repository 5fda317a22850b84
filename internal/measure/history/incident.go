package history

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// An Incident is a finding or a verdict of diagnose that held for some time.
type Incident struct {
	Span
	Member string `json:"member"`
	// Finding is that of the window which shows the incident best.
	diagnose.Finding
	Acute bool `json:"acute,omitempty"` // it is one of diagnose's acute findings, and no verdict on latency
	// Cost ranks incidents: the seconds that sessions spent in statements, and a share of its length.
	Cost float64 `json:"cost"`
	Peak int     `json:"peak_sessions,omitempty"` // active at once
	// The background work in most of the window that Finding is from.
	Checkpointing bool `json:"checkpointing,omitempty"`
	Vacuuming     bool `json:"vacuuming,omitempty"`
	Changed       bool `json:"statement_changed,omitempty"` // a statement's totals show it
	Victim        bool `json:"statement_waited,omitempty"`  // that statement was slower without doing more
	// Effects are the other incidents of its time that it explains.
	Effects []Effect `json:"effects,omitempty"`
	// Plan is that of the statement to blame, and JustBefore what had changed for it.
	Plan       *Plan    `json:"plan,omitempty"`
	JustBefore []Change `json:"just_before,omitempty"`
	// Weight ranks its windows.
	Weight float64 `json:"weight,omitempty"`
}

// Statement is the one to blame, or "".
func (i Incident) Statement() string {
	if len(i.Sessions) == 0 {
		return ""
	}
	return i.Sessions[0].Statement
}

// knowsChange is false in the first windows of a slowdown, if the schema had not been read again yet.
func (i Incident) knowsChange() bool { return i.Changed && len(i.JustBefore) > 0 }

// continues reports whether later is more of the same incident.
func (i Incident) continues(later Incident) bool {
	if i.Member != later.Member || i.Cause != later.Cause || !i.Widened(adjacent).Overlaps(later.Span) {
		return false
	}
	if i.Changed && later.Changed && i.Statement() != later.Statement() {
		return false
	}
	aboutOneSession := slices.Contains([]string{diagnose.CauseRowLocks, diagnose.CauseLongStatement}, i.Cause) && i.Acute && later.Acute
	if !aboutOneSession || i.Statement() == later.Statement() {
		return true
	}
	return len(i.Sessions) > 0 && len(later.Sessions) > 0 && i.Sessions[0].PID == later.Sessions[0].PID
}

func (s *sum) addIncident(next Incident) {
	for n, i := range slices.Backward(s.Incidents) {
		if !i.continues(next) {
			continue
		}
		best, other := next, i
		if cmp.Or(compareBools(i.Acute, next.Acute), compareBools(i.Changed, next.Changed), compareBools(next.Victim, i.Victim),
			compareBools(i.knowsChange(), next.knowsChange()), cmp.Compare(i.Weight, next.Weight)) > 0 {
			best, other = i, next
		}
		best.addEffects(other.Effects...)
		if len(best.JustBefore) == 0 {
			best.JustBefore = other.JustBefore
		}
		best.Span, best.Cost, best.Peak = i.union(next.Span), i.Cost+next.Cost, max(i.Peak, next.Peak)
		s.Incidents[n] = best
		return
	}
	s.Incidents = append(s.Incidents, next)
	if len(s.Incidents) >= 2*mostIncidents {
		s.keepWorstIncidents()
	}
}

func compareBools(x, y bool) int {
	order := map[bool]int{true: 1}
	return order[x] - order[y]
}

// keepWorstIncidents sorts the incidents, and drops the mildest.
func (s *sum) keepWorstIncidents() {
	slices.SortStableFunc(s.Incidents, func(x, y Incident) int { return cmp.Compare(y.Cost, x.Cost) })
	if extra := len(s.Incidents) - mostIncidents; extra > 0 {
		s.Incidents, s.Omitted = s.Incidents[:mostIncidents], s.Omitted+extra
	}
}

// CompleteIncidents replaces the pieces of incidents in p with the whole ones of a longer period. Those at its middle come first.
func (p *Period) CompleteIncidents(longer Period) {
	p.Incidents = slices.DeleteFunc(slices.Clone(longer.Incidents), func(i Incident) bool { return !i.Overlaps(p.Span) })
	middle := p.From.Add(p.Length() / 2)
	misses := func(i Incident) bool { return i.From.After(middle) || i.To.Before(middle) }
	slices.SortStableFunc(p.Incidents, func(x, y Incident) int { return compareBools(misses(x), misses(y)) })
}
