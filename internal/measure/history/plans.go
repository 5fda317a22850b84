package history

import (
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
)

// A Plan is the shape of a statement's plan, with a step on each line.
type Plan struct {
	Steps string `json:"steps"`
	// Before is the shape that it has replaced, or "".
	Before string `json:"before,omitempty"`
	// Generic says that it was made without the real parameters, so it may differ from the one that ran.
	Generic bool `json:"generic,omitempty"`
}

// A PlanChange is a new shape of the plan of a statement's text in pg_stat_statements.
type PlanChange struct {
	// Span is from the last reading of the old shape to the first of the new one.
	Span
	Member    string `json:"member"`
	Statement string `json:"statement"`
	Database  string `json:"database"`
	Plan
	JustBefore []Change `json:"just_before,omitempty"`
}

// A Change is one of the schema, the settings or the planner's statistics.
type Change struct {
	At   time.Time `json:"at"` // when it was noticed
	Text string    `json:"text"`
}

const (
	// changeAge is how long before a slowdown a change can be its cause.
	changeAge = 5 * time.Minute
	// mostChanges are remembered, and shownChanges told.
	mostChanges, shownChanges = 500, 3
	// usualShapes bounds the shapes that one statement has with different values.
	usualShapes = 8
)

// plans remember the statements' plans, and the latest changes.
type plans struct {
	statements map[string]*planned
	changes    []change // the oldest first
}

type change struct {
	diagnose.Change
	at time.Time
}

// sparesPlans reports whether it is of a kind that seldom changes a plan.
func (c change) sparesPlans() bool {
	return c.Kind == diagnose.Function || c.Kind == diagnose.Trigger || c.Kind == diagnose.Privileges
}

// planned is what is known of one statement's plans.
type planned struct {
	diagnose.Planned
	read   time.Time
	stored string   // the last shape of Stored
	live   []string // the shapes that Live has had, the latest last
	// replaced is the last change of either. It was between the readings at replacedSince and replacedAt.
	replaced                  Plan
	replacedSince, replacedAt time.Time
	dependsOnValue            bool // replaced is of Live alone, so another value may be all that has changed
}

// learn takes a window's readings, and returns the changes of plans.
func (ps *plans) learn(w diagnose.Window) (changed []PlanChange) {
	for _, c := range w.Changes {
		ps.changes = append(ps.changes, change{c, w.To.Round(time.Second).UTC()})
	}
	ps.changes = ps.changes[max(len(ps.changes)-mostChanges, 0):]
	if ps.statements == nil {
		ps.statements = map[string]*planned{}
	}
	maps.DeleteFunc(ps.statements, func(_ string, p *planned) bool {
		return len(ps.statements) > mostHabits && w.To.Sub(p.read) > habitTime
	})
	for _, reading := range w.Plans {
		p := ps.statements[reading.Text]
		if p == nil || p.Database != reading.Database { // tenants' plans differ
			p = &planned{}
			ps.statements[reading.Text] = p
		}
		span := Span{p.read.Round(time.Second).UTC(), w.To.Round(time.Second).UTC()}
		if before := p.learn(reading, w.To); before != "" {
			changed = append(changed, PlanChange{Span: span, Statement: p.Text, Database: p.Database, Plan: Plan{p.stored, before, p.Stored.Generic},
				JustBefore: told(slices.DeleteFunc(ps.concerning(p.Text, p.Database, span.From), change.sparesPlans))})
		}
	}
	return changed
}

// learn returns the earlier shape of Stored if that has changed, or "".
func (p *planned) learn(reading diagnose.Planned, now time.Time) (before string) {
	last := p.read
	p.Planned, p.read = reading, now
	replace := func(plan Plan, dependsOnValue bool) {
		p.replaced, p.dependsOnValue, p.replacedSince, p.replacedAt = plan, dependsOnValue, last, now
	}
	if reading.Stored != nil {
		if shape := reading.Stored.Shape(); shape != p.stored {
			before, p.stored = p.stored, shape
		}
	}
	// Live is closer to what ran, so it decides if it can be compared.
	switch hasTwo := reading.Live != nil && len(p.live) > 0; {
	case hasTwo && p.live[len(p.live)-1] == reading.Live.Shape():
	case hasTwo && (before != "" || !slices.Contains(p.live, reading.Live.Shape())):
		replace(Plan{reading.Live.Shape(), p.live[len(p.live)-1], reading.Live.Generic}, before == "")
	case before != "":
		replace(Plan{p.stored, before, reading.Stored.Generic}, false)
	}
	if reading.Live != nil {
		shape := reading.Live.Shape()
		p.live = append(slices.DeleteFunc(p.live, func(known string) bool { return known == shape }), shape)
		p.live = p.live[max(len(p.live)-usualShapes, 0):]
	}
	return before
}

// best is the plan that is closest to the one that ran.
func (p *planned) best() *explain.Plan {
	if p.Live != nil {
		return p.Live
	}
	return p.Stored
}

func (p *planned) shown() *Plan {
	if p == nil {
		return nil
	}
	return &Plan{Steps: p.best().Shape(), Generic: p.best().Generic}
}

// concerning returns the changes since a moment that can bear on a statement, the latest first.
func (ps *plans) concerning(text, database string, since time.Time) (found []change) {
	names := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) })
	var tables []explain.Table
	if p := ps.statements[text]; p != nil {
		tables = p.Tables
	}
	for _, c := range slices.Backward(ps.changes) {
		_, table, _ := strings.Cut(c.Table, ".")
		inPlan := slices.ContainsFunc(tables, func(t explain.Table) bool { return t.String() == c.Table })
		// A write can call any function through a trigger. A new function needs a new trigger for that.
		mayCall := c.Kind == diagnose.Function && (slices.Contains(names, strings.ToLower(c.Name)) || !c.Added && len(names) > 0 && names[0] != "select")
		concerns := c.Kind == diagnose.Setting || mayCall || inPlan || table != "" && slices.Contains(names, strings.ToLower(table))
		superseded := slices.ContainsFunc(found, func(later change) bool { return later.Kind == c.Kind && later.Name == c.Name && later.Table == c.Table })
		if concerns && !superseded && (c.Database == database || c.Database == "") && !c.at.Before(since) {
			found = append(found, c)
		}
	}
	return found
}

// ofServer returns the changes since a moment that can slow any statement, the latest first.
func (ps *plans) ofServer(since time.Time) (found []change) {
	for _, c := range slices.Backward(ps.changes) {
		if c.Kind == diagnose.Setting && !c.at.Before(since) {
			found = append(found, c)
		}
	}
	return found
}

// told keeps the latest few, and prefers others to an ANALYZE, which autovacuum runs all day.
func told(changes []change) (kept []Change) {
	changes = slices.Clone(changes)
	slices.SortStableFunc(changes, func(x, y change) int {
		return compareBools(x.Kind == diagnose.Statistics, y.Kind == diagnose.Statistics)
	})
	for _, c := range changes {
		if len(kept) < shownChanges && !slices.ContainsFunc(kept, func(k Change) bool { return k.Text == c.Text }) {
			kept = append(kept, Change{c.at, c.Text})
		}
	}
	return kept
}
