package notify

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// NewFault returns a fault as its kind defines it. The kind is also its key.
func NewFault(kind alarm.Kind, node, source, text string) Fault {
	d := kind.Definition()
	return Fault{Key: string(kind), Kind: kind, Node: node, Source: source, Text: text,
		Severity: d.Severity, Delay: d.Delay, Memory: d.Memory, Blocks: d.Blocks, Meaning: d.Meaning, Action: d.Action, Caveat: d.Caveat}
}

// Explains reports whether one fault can be the cause of another. The effects of planned work
// belong together, and explain nothing else.
func Explains(cause, symptom Fault) bool {
	if cause.Planned != "" {
		return symptom.Planned != "" && (causes(cause, symptom) || !cause.Event && !causes(symptom, cause))
	}
	plannedEvent := symptom.Event && symptom.Planned != ""
	return !plannedEvent && causes(cause, symptom)
}

func causes(cause, symptom Fault) bool {
	d := symptom.Kind.Definition()
	if cause.Kind == symptom.Kind {
		return !cause.Event && !d.EachHost
	}
	related := d.Global || cause.Kind.Definition().Global || cause.Node == symptom.Node
	return related && !cause.Event && slices.Contains(d.CausedBy, cause.Kind)
}

// Incident is a cause and its symptoms.
type Incident struct {
	Fault
	Symptoms []Fault
}

// Worst returns the highest severity in the incident.
func (i Incident) Worst() alarm.Severity {
	worst := i.Severity
	for _, f := range i.Symptoms {
		if f.Severity.Rank() > worst.Rank() {
			worst = f.Severity
		}
	}
	return worst
}

// Incidents groups faults by their causes, and puts the most severe group first.
func Incidents(faults []Fault, explains func(cause, symptom Fault) bool) (all []Incident) {
	weight := func(i int) int { return faults[i].Severity.Rank() }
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
	slices.SortStableFunc(all, func(a, b Incident) int { return cmp.Compare(b.Worst().Rank(), a.Worst().Rank()) })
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
