package notify

import (
	"cmp"
	"slices"
	"time"
)

// Verdicts is a set of the things that people rely on.
type Verdicts uint8

// The verdicts. Their values are stored.
const (
	Writes   Verdicts = 1 << iota // a commit succeeds
	Failover                      // writes resume by themselves after the loss of the primary
	Restore                       // the latest commits can be restored
	Copies                        // each commit is on more than one disk
)

// Gather is the usual delay. In that time most of a fault's causes and symptoms show, and the
// states that a restart passes through are over.
const Gather = 3 * Interval

// Rule is all that is known about one kind of fault.
type Rule struct {
	Severity Severity
	Delay    time.Duration // for which it must last before it is told
	Memory   time.Duration // spells that are at most this far apart add up to Delay, even if each has ended
	Blocks   Verdicts
	// Causes are the kinds that explain it. Between two faults of single hosts, that holds only on
	// the same host, or if they are of the same kind.
	Causes []string
	Global bool // it concerns the cluster or the database, whichever host raises it

	Meaning, Action, Caveat string // see Fault
}

// Rules is a table of rules by kind.
type Rules map[string]Rule

// Fault returns a fault of the rule's kind, which is also its key.
func (r Rule) Fault(kind, node, source, text string) Fault {
	return Fault{Key: kind, Kind: kind, Node: node, Source: source, Text: text,
		Severity: r.Severity, Delay: r.Delay, Memory: r.Memory, Blocks: r.Blocks, Meaning: r.Meaning, Action: r.Action, Caveat: r.Caveat}
}

// Explains reports whether one fault can be the cause of another. The effects of planned work
// belong together, and explain nothing else.
func (rs Rules) Explains(cause, symptom Fault) bool {
	if cause.Planned != "" {
		return symptom.Planned != "" && (rs.causes(cause, symptom) || !cause.Event && !rs.causes(symptom, cause))
	}
	plannedEvent := symptom.Event && symptom.Planned != ""
	return !plannedEvent && rs.causes(cause, symptom)
}

func (rs Rules) causes(cause, symptom Fault) bool {
	r := rs[symptom.Kind]
	related := r.Global || rs[cause.Kind].Global || cause.Node == symptom.Node || cause.Kind == symptom.Kind
	return related && !cause.Event && slices.Contains(r.Causes, cause.Kind)
}

func (s Severity) rank() int { return slices.Index([]Severity{Info, Warning, Critical}, s) }

// Incident is a cause and its symptoms.
type Incident struct {
	Fault
	Symptoms []Fault
}

// Worst returns the highest severity in the incident.
func (i Incident) Worst() Severity {
	worst := i.Severity
	for _, f := range i.Symptoms {
		if f.Severity.rank() > worst.rank() {
			worst = f.Severity
		}
	}
	return worst
}

// Incidents groups faults by their causes, and puts the most severe group first.
func Incidents(faults []Fault, explains func(cause, symptom Fault) bool) (all []Incident) {
	weight := func(i int) int { return faults[i].Severity.rank() }
	roots := rootsOf(len(faults), weight, func(cause, symptom int) bool { return explains(faults[cause], faults[symptom]) })
	for i, f := range faults {
		if roots[i] != i {
			continue
		}
		incident := Incident{Fault: f}
		for j, symptom := range faults {
			symptom.Cause = f.Key
			if j != i && roots[j] == i {
				incident.Symptoms = append(incident.Symptoms, symptom)
			}
		}
		all = append(all, incident)
	}
	slices.SortStableFunc(all, func(a, b Incident) int { return cmp.Compare(b.Worst().rank(), a.Worst().rank()) })
	return all
}

// rootsOf returns the first cause of each of n faults, which is the fault itself if nothing explains
// it. Among faults that explain each other, the earliest counts. Among several causes, the one
// with the most weight does, and then the earliest.
func rootsOf(n int, weight func(int) int, explains func(cause, symptom int) bool) []int {
	roots := make([]int, n)
	for i := range roots {
		roots[i] = i
	}
	causes := slices.Clone(roots)
	slices.SortStableFunc(causes, func(a, b int) int { return cmp.Compare(weight(b), weight(a)) })
	for symptom := n - 1; symptom >= 0; symptom-- {
		for _, cause := range causes {
			if root := roots[cause]; root != symptom && explains(cause, symptom) {
				for i := range roots {
					if roots[i] == symptom {
						roots[i] = root
					}
				}
				break
			}
		}
	}
	return roots
}
