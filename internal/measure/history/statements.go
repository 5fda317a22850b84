package history

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// A Statement is the usage of one text in all databases. Database and Role are those with the most.
type Statement struct {
	diagnose.Usage
	Elsewhere bool  `json:"other_databases,omitempty"`
	Plan      *Plan `json:"plan,omitempty"` // the last one that was read in the period
	Ref       int   `json:"ref,omitempty"`  // only in a file, where it stands for a text that came before
}

// OtherStatements is the text of the sum of those that were too cheap to keep apart.
const OtherStatements = "(other statements)"

// Seconds is its time in the server. The counters lack statements that fail or still run. A few
// samples prove little about a statement that is counted.
func (s Statement) Seconds() float64 {
	const fewestSamples = 10
	if s.Calls > 0 && s.SampledS < fewestSamples && s.LongestS < 1 {
		return s.Ms / 1000
	}
	return max(s.Ms/1000, s.SampledS)
}

// TotalSeconds adds up the statements' time.
func TotalSeconds(statements []Statement) (seconds float64) {
	for _, s := range statements {
		seconds += s.Seconds()
	}
	return seconds
}

// MeanMs is the time of one call, or 0 if none was counted.
func (s Statement) MeanMs() float64 { return s.Ms / max(s.Calls, 1) }

func (s *Statement) add(o Statement) {
	s.Elsewhere = s.Elsewhere || o.Elsewhere || s.Database != o.Database
	if o.Seconds() > s.Seconds() {
		s.Database, s.Role = o.Database, o.Role
	}
	s.Plan = cmp.Or(o.Plan, s.Plan)
	s.Calls += o.Calls
	s.Ms += o.Ms
	s.Rows += o.Rows
	s.ReadPages += o.ReadPages
	s.TempPages += o.TempPages
	s.WALBytes += o.WALBytes
	s.Pages += o.Pages
	s.WALRecords += o.WALRecords
	s.SampledS += o.SampledS
	s.LockS += o.LockS
	s.LongestS = max(s.LongestS, o.LongestS)
}

// statementSet has the statements by their texts.
type statementSet map[string]*Statement

func (set statementSet) add(statements []Statement) {
	for _, s := range statements {
		set.addOne(s)
		if len(set) > 4*mostStatements {
			set.shrink(2 * mostStatements)
		}
	}
}

func (set statementSet) addOne(s Statement) {
	if known := set[s.Text]; known != nil {
		known.add(s)
		return
	}
	set[s.Text] = &s
}

// shrink keeps that many statements, and adds the others to OtherStatements.
func (set statementSet) shrink(keep int) {
	all := set.costliest()
	for _, s := range all[min(keep, len(all)):] {
		if s.Text != OtherStatements {
			delete(set, s.Text)
			s.Text, s.Plan = OtherStatements, nil
			set.addOne(s)
		}
	}
}

// costliest returns all of them, the most time first.
func (set statementSet) costliest() []Statement {
	all := make([]Statement, 0, len(set))
	for s := range maps.Values(set) {
		all = append(all, *s)
	}
	slices.SortFunc(all, func(x, y Statement) int {
		return cmp.Or(cmp.Compare(y.Seconds(), x.Seconds()), strings.Compare(x.Text, y.Text))
	})
	return all
}

// A Slowdown is a statement whose calls take longer than they did.
type Slowdown struct {
	Statement
	BeforeMs float64 `json:"mean_before_ms"`
	NowMs    float64 `json:"mean_ms"`
}

// AddedS is the time that the slowdown has cost.
func (s Slowdown) AddedS() float64 { return (s.NowMs - s.BeforeMs) * s.Calls / 1000 }

// Slowdowns returns the statements of now that take at least twice as long as before, the costliest first.
func Slowdowns(before, now []Statement) (slower []Slowdown) {
	const fewestCalls, leastAddedS = 3, 1
	earlier := statementSet{}
	earlier.add(before)
	for _, s := range now {
		was := earlier[s.Text]
		if was == nil || s.Text == OtherStatements || min(was.Calls, s.Calls) < fewestCalls {
			continue
		}
		if d := (Slowdown{s, was.MeanMs(), s.MeanMs()}); d.NowMs >= 2*d.BeforeMs && d.AddedS() >= leastAddedS {
			slower = append(slower, d)
		}
	}
	slices.SortStableFunc(slower, func(x, y Slowdown) int { return cmp.Compare(y.AddedS(), x.AddedS()) })
	return slower
}
