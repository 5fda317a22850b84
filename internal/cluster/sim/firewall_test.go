package sim

import "testing"

// TestFirewalls runs more of the schedules that are only a few of TestSim's.
func TestFirewalls(t *testing.T) {
	failures := 0
	for i := 0; i < count()/3 && failures < 10; i++ {
		s := generateFirewall(*firstSeed + uint64(i))
		s.Mutation = mutation(t)
		if r := Run(s, nil); r.Broken != "" {
			t.Errorf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
			kept(t, Shrink(s))
			failures++
		}
	}
}
