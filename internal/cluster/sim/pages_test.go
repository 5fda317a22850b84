package sim

import (
	"slices"
	"testing"
)

// generateForMoreFaults is Generate without the storms, whose checks assume that load is the only fault.
func generateForMoreFaults(seed uint64) Schedule {
	if isStorm(seed) {
		seed++
	}
	return Generate(seed)
}

// withDamagedPages is a generated schedule in which up to three members get a damaged page, and
// the primary is lost around the time that they notice.
func withDamagedPages(seed uint64) Schedule {
	s, r := generateForMoreFaults(seed), random{s: ^seed}
	at := r.between(2000, 18000)
	for range 1 + r.n(3) {
		s.Faults = append(s.Faults, Fault{At: at + r.between(0, 1500), What: "damage-page", Node: r.n(s.Nodes)})
	}
	s.Faults = append(s.Faults, Fault{At: at + r.between(500, 6000), What: []string{"power-primary", "lag-then-fail", "switchover"}[r.n(3)],
		Node: r.n(s.Nodes), For: r.between(2000, 9000)})
	return s
}

// withOtherLocales is withDamagedPages with up to two members that sort differently. In half of the
// schedules they take the place of the damage.
func withOtherLocales(seed uint64) Schedule {
	s, r := withDamagedPages(seed), random{s: seed + 1<<32}
	if r.chance(0.5) {
		s.Faults = slices.DeleteFunc(s.Faults, func(f Fault) bool { return f.What == "damage-page" })
	}
	for range 1 + r.n(2) {
		s.Faults = append(s.Faults, Fault{At: r.between(1000, 3000), What: "other-locale", Node: r.n(s.Nodes), For: 25000})
	}
	return s
}

// withDamagedPrimaries damages the first primary, and other members shortly before or well after it.
func withDamagedPrimaries(seed uint64) Schedule {
	s, r := generateForMoreFaults(seed), random{s: ^seed}
	at := r.between(2000, 5000)
	s.Faults = slices.DeleteFunc(s.Faults, func(f Fault) bool { return f.At < at+2000 })
	s.Faults = append(s.Faults, Fault{At: at, What: "damage-page"})
	for range r.n(3) {
		when := []ms{at - r.between(0, 500), at + r.between(6000, 12000)}[r.n(2)]
		s.Faults = append(s.Faults, Fault{At: when, What: "damage-page", Node: 1 + r.n(s.Nodes-1)})
	}
	return s
}

func TestDamagedPrimaries(t *testing.T) { runGenerated(t, withDamagedPrimaries, count()/5) }

func TestDamagedPages(t *testing.T) { runGenerated(t, withDamagedPages, count()/5) }
func TestOtherLocales(t *testing.T) { runGenerated(t, withOtherLocales, count()/10) }

func runGenerated(t *testing.T, generate func(uint64) Schedule, schedules int) {
	for i := range uint64(schedules) {
		s := generate(*firstSeed + i)
		s.Mutation = mutation(t)
		if r := Run(s, nil); r.Broken != "" {
			kept(t, Shrink(s))
			t.Fatalf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
		}
	}
}
