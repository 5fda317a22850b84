package sim

import "testing"

// TestStorms plays more of the schedules with slow hosts than TestSim draws.
func TestStorms(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+uint64(count()/5); seed++ {
		if s := generateStorm(seed); Run(s, nil).Broken != "" {
			t.Errorf("seed %d: %s", seed, Run(s, nil).Broken)
			if *verbose {
				kept(t, Shrink(s))
				return
			}
		}
	}
}
