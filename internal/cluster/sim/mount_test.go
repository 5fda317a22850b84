package sim

import "testing"

// TestSimLateMounts adds a late mount to random schedules.
func TestSimLateMounts(t *testing.T) {
	for i := range uint64(max(20, count()/20)) {
		seed := *firstSeed - 1 + i
		if isStorm(seed) || isFirewall(seed) { // a storm's checks allow no other fault, and a firewall stays, so no majority may be left
			continue
		}
		s, r := Generate(seed), random{s: seed}
		s.Faults = append(s.Faults, Fault{r.between(2000, 9000), "late-mount", r.n(3), 0, r.between(2000, 6000)})
		if r := Run(s, nil); r.Broken != "" {
			t.Errorf("seed %d at %d ms: %s", seed, r.At, r.Broken)
		}
	}
}
