package history

import "github.com/holdfast-db/holdfast/internal/lab/place"

// partition drops what a member sends to the others, what it receives, or both. Clients still reach it.
var _ = register(operation{name: "partition", kind: fault, weight: 4, anyRelease: true, tells: []string{"member-down"}, mayRepeat: true, run: func(a *act) func() {
	var cuts [][2]place.Host
	ways := choose(a, "both", "out", "in")
	for _, other := range a.others(a.on) {
		if ways != "in" {
			cuts = append(cuts, [2]place.Host{a.on.Host, other.Host})
		}
		if ways != "out" {
			cuts = append(cuts, [2]place.Host{other.Host, a.on.Host})
		}
	}
	for _, c := range cuts {
		must(c[0].(place.Partitioner).Cut(a.ctx, c[1]))
	}
	return func() {
		for _, c := range cuts {
			must(c[0].(place.Partitioner).Heal(a.ctx, c[1]))
		}
	}
}})
