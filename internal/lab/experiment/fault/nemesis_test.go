package fault

import (
	"context"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/holdfast"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/patroni"
)

// TestPlanNemesis: every plan ends in time, never has more than two faults at
// once nor two on one host, and is the same for the same seed.
func TestPlanNemesis(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		seed := rapid.Uint64().Draw(rt, "seed")
		length := time.Duration(rapid.IntRange(5, 900).Draw(rt, "seconds")) * time.Second
		heals := time.Duration(rapid.IntRange(1, 45).Draw(rt, "heals")) * time.Second
		hosts := rapid.IntRange(2, 5).Draw(rt, "hosts")
		plan := planNemesis(seed, length, hosts, heals)
		if !slices.Equal(plan, planNemesis(seed, length, hosts, heals)) {
			rt.Fatal("the same seed gives another plan")
		}
		last := time.Duration(0)
		open := map[int]plannedFault{}
		for _, m := range planSteps(plan) {
			s := plan[m.fault]
			if m.at < last || m.at > length {
				rt.Fatalf("%+v comes at %s, after %s of %s", s, m.at, last, length)
			}
			last = m.at
			if !m.begins {
				delete(open, m.fault)
				continue
			}
			for _, o := range open {
				if o.role == s.role {
					rt.Fatalf("%+v strikes whom %+v has not let go", s, o)
				}
			}
			if s.hold > 0 {
				open[m.fault] = s
			}
			if len(open) > 2 {
				rt.Fatalf("three at once: %v", open)
			}
			if s.role < 0 || s.role >= hosts || (s.kind == kindPartition) != (s.ways != "") {
				rt.Fatalf("%+v", s)
			}
		}
		if len(open) > 0 {
			rt.Fatalf("not ended: %v", open)
		}
	})
}

// TestPlanNemesisIsVaried: in an hour every kind comes, at the primary and at
// standbys, alone and overlapping, and there are as many faults as a soak needs.
func TestPlanNemesisIsVaried(t *testing.T) {
	kinds, roles, ways, over, n := map[string]int{}, map[int]int{}, map[string]int{}, 0, 0
	for seed := range uint64(12) {
		plan := planNemesis(seed, 5*time.Minute, 3, 2*time.Second)
		for i, s := range plan {
			n++
			kinds[s.kind]++
			roles[s.role]++
			ways[s.ways]++
			if i > 0 && s.at < plan[i-1].end() {
				over++
			}
		}
	}
	if len(kinds) != len(faultKinds) || len(roles) != 3 || len(ways) != 4 {
		t.Errorf("kinds %v, roles %v, ways %v", kinds, roles, ways)
	}
	if roles[0] < n/3 || roles[0] > 2*n/3 || over < n/20 || n < 300 {
		t.Errorf("%d faults in an hour, %d at the primary, %d overlapping", n, roles[0], over)
	}
}

func TestPlanDBA(t *testing.T) {
	actions := []string{"a", "b", "c"}
	draw := func(seed uint64) []dbaTurn { return planDBA(seed, actions, time.Minute, 5*time.Second) }
	if !slices.Equal(draw(1), draw(1)) || slices.Equal(draw(1), draw(2)) {
		t.Error("the plan is not a function of the seed")
	}
	for round := range slices.Chunk(draw(1), len(actions)) {
		for _, action := range actions {
			if !slices.ContainsFunc(round, func(turn dbaTurn) bool { return turn.action == action }) {
				t.Errorf("round %v lacks %s", round, action)
			}
		}
	}
}

func TestDBAOnlyWhereAskedAndSupported(t *testing.T) {
	for _, kind := range []setup.Kind{holdfast.Kinds()[0], patroni.Kinds()[0]} {
		name := kind.Name
		for _, asked := range []bool{false, true} {
			if _, got := nemesis().groups(config.Experiment{DBA: asked}, kind)[0]["dba"]; got != (asked && name == "holdfast") {
				t.Errorf("%s with dba: %v has a DBA: %v", name, asked, got)
			}
		}
	}
}

type namedHost struct {
	place.Host
	id int
}

type movedPrimary struct {
	setup.Supervised
	primary place.Host
}

func (m movedPrimary) CurrentPrimary(context.Context) place.Host { return m.primary }

func TestNemesisTargetsTheCurrentPrimary(t *testing.T) {
	promoted := namedHost{id: 2}
	w := &nemesisRun{hosts: []place.Host{namedHost{id: 0}, namedHost{id: 1}, promoted}}
	for _, reported := range []place.Host{promoted, nil} {
		w.setup = movedPrimary{primary: reported}
		for role := range w.hosts {
			if got := w.target(t.Context(), role); (got == promoted) != (role == 0) {
				t.Errorf("primary %v: role %d hits %v", reported, role, got)
			}
		}
	}
}
