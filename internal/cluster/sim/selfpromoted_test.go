package sim

import (
	"testing"
)

// withSelfPromotions is a generated schedule in which up to three standbys are promoted by hand
// around the loss of the primary.
func withSelfPromotions(seed uint64) Schedule {
	s, r := generateForMoreFaults(seed), random{s: ^seed}
	at := r.between(3000, 18000)
	s.Faults = append(s.Faults, Fault{At: at, What: "power-primary", For: r.between(2000, 12000)})
	for range 1 + r.n(3) {
		s.Faults = append(s.Faults, Fault{At: at + r.between(0, 2200) - 400, What: "promote-standby", Node: r.n(s.Nodes)})
	}
	return s
}

func TestSelfPromotions(t *testing.T) {
	failures := 0
	for i := range uint64(count() / 10) {
		s := withSelfPromotions(*firstSeed + i)
		s.Mutation = mutation(t)
		if r := Run(s, nil); r.Broken != "" {
			t.Errorf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
			failures++
			switch failures {
			case 1:
				kept(t, Shrink(s))
			case 10:
				return
			}
		}
	}
}
