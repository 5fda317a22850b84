package sim

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// The schedules in this file go to the edge of an excuse, which Generate seldom does.

// passingFaults cost no disk.
var passingFaults = []string{"power-off", "power-primary", "kill-agent", "kill-primary", "isolate", "isolate-primary", "cut", "freeze-host",
	"freeze-agent", "die-proposing", "register-cut", "transfer", "switchover"}

// smallSchedule draws a topology, the weather and up to two of passingFaults.
func smallSchedule(seed uint64, r *random) Schedule {
	weather := []float64{0, 0, 0.02, 0.1}
	s := Schedule{Seed: seed, Nodes: 3 + 2*r.n(2), K: 1, Loss: weather[r.n(4)], Twice: weather[r.n(4)], Slow: weather[r.n(4)]}
	if s.Nodes == 5 {
		s.K += r.n(2)
	} else {
		s.Witness = r.chance(0.5)
	}
	for range r.n(3) {
		s.add(r.between(1500, 25000), passingFaults[r.n(len(passingFaults))], r.n(s.Nodes), r.n(s.Nodes), r.between(300, 7000))
	}
	return s
}

func (s *Schedule) add(at ms, what string, node, to int, d ms) {
	s.Faults = append(s.Faults, Fault{at, what, node, to, d})
}

// generateRequired takes most standbys from a cluster in mode required, while a person changes k or the mode.
func generateRequired(seed uint64) Schedule {
	r := random{s: seed}
	s := smallSchedule(seed, &r)
	s.Mode = cluster.Required
	at, what := r.between(3000, 15000), []string{"promote-standby", "promote-standby", "freeze-postgres", "restore"}[r.n(4)]
	for node := 1; node < s.Nodes; node++ {
		if r.chance(0.85) {
			s.add(at+r.between(0, 500), what, node, 1, r.between(5000, 12000))
		}
	}
	for range r.n(3) {
		s.add(at+r.between(-1500, 8000), []string{"set-k", "set-mode"}[r.n(2)], 0, r.n(2), 0)
	}
	return s
}

// generateForce has a person force failovers onto standbys that are behind, while the primary may return.
func generateForce(seed uint64) Schedule {
	r := random{s: seed}
	s := smallSchedule(seed, &r)
	if r.chance(0.2) {
		s.Mode = cluster.Required
	}
	at := r.between(9000, 14000)
	behind := []ms{300, 6000, 6000}[r.n(3)] // still in S, or long enough to degrade
	for node := 1; node < s.Nodes; node++ {
		d := behind + r.between(0, 1200)
		if r.chance(0.9) {
			s.add(at-d, "freeze-standby", node, 0, d+r.between(0, 500))
		}
	}
	s.add(at, []string{"power-primary", "power-primary", "isolate-primary", "freeze-primary"}[r.n(4)], 0, 0, r.between(3000, 20000))
	if r.chance(0.4) {
		s.add(at, []string{"power-off", "restore"}[r.n(2)], r.n(s.Nodes), 1, r.between(3000, 18000))
	}
	for range 1 + r.n(2) {
		at += r.between(1000, 7000)
		if r.chance(0.2) {
			s.add(at-3, "pause", 0, 0, 1000) // a write that is under way at the confirmation
		}
		s.add(at, []string{"force", "force", "force-slowly"}[r.n(3)], 0, 0, r.between(1, 5000))
	}
	return s
}

// generateLostDisks loses the first primary's disk for good, and harms up to two standbys.
func generateLostDisks(seed uint64) Schedule {
	r := random{s: seed}
	s := smallSchedule(seed, &r)
	if r.chance(0.7) {
		s.Nodes, s.Witness, s.K = 5, false, 2+r.n(2)
	}
	if r.chance(0.3) {
		s.Mode = cluster.Required
	}
	at := r.between(3000, 12000)
	s.add(at, []string{"wipe", "destroy"}[r.n(2)], 0, 0, r.between(300, 7000))
	for range 1 + r.n(2) {
		what := []string{"wipe", "destroy", "restore", "break-replay", "corrupt"}[r.n(5)]
		s.add(at+r.between(-700, 2000), what, 1+r.n(s.Nodes-1), 1, r.between(300, 7000))
	}
	return s
}

func TestSimExcuses(t *testing.T) {
	for name, generate := range map[string]func(uint64) Schedule{"required": generateRequired, "force": generateForce, "lost-disks": generateLostDisks} {
		t.Run(name, func(t *testing.T) {
			cover, failures := NewCoverage(), 0
			for i := uint64(0); i < uint64(max(30, count()/30)) && failures < 10; i++ {
				s := generate(*firstSeed + i)
				s.Mutation = mutation(t)
				r := Run(s, nil)
				cover.Add(r.Cover)
				if r.Broken == "" {
					continue
				}
				t.Errorf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
				failures++
				if failures == 1 {
					kept(t, Shrink(s))
				}
			}
			t.Log(cover.ExcusedRuns())
		})
	}
}
