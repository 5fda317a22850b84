package sim

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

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

// TestSimTwoRules adds a second rule once the cluster has adapted to the first. With enough
// schedules it tries every pair on three nodes.
func TestSimTwoRules(t *testing.T) {
	var rules []Fault
	for _, port := range []string{"agent", "postgres", "both"} {
		for n := range 3 {
			rules = append(rules, Fault{What: "block-" + port + "-in", Node: n}, Fault{What: "block-" + port + "-between", Node: n, To: (n + 1) % 3},
				Fault{What: "block-" + port + "-to", Node: n, To: (n + 1) % 3}, Fault{What: "block-" + port + "-to", Node: n, To: (n + 2) % 3})
		}
	}
	pairs, failures := len(rules)*len(rules), 0
	for i := 0; i < min(count()/3, pairs) && failures < 10; i++ {
		pair := (i*241 + 15*len(rules) + 29) % pairs // every one in the end, in a mixed order
		first, second := rules[pair/len(rules)], rules[pair%len(rules)]
		first.At, second.At = 4000, 24000
		s := Schedule{Seed: *firstSeed + uint64(i), K: 1, Nodes: 3, Mode: cluster.Required, Faults: []Fault{first, second}, Mutation: mutation(t)}
		if r := Run(s, nil); r.Broken != "" {
			t.Errorf("%+v, then %+v: at %d ms: %s", first, second, r.At, r.Broken)
			failures++
		}
	}
}
