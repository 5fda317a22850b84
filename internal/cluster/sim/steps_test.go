package sim

import (
	"iter"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// story is a schedule in which one node executes lists of steps.
type story struct {
	name     string
	schedule Schedule
	node     int
	at       ms  // before its first step
	steps    int // of the operation, at most
	resumed  int // of the rollback or resumption, at most
	reaches  []change.Step
}

var (
	rollbackSteps = []change.Step{change.RemoveLog, change.RestoreLog, change.RestoreMembers, change.ForgetRecovery}
	recoverySteps = []change.Step{change.DiscardFormerLog, change.SaveRecovery, change.UnlinkCredential, change.StopPostgres, change.InspectWAL,
		change.CheckConsent, change.MoveLog, change.RevokeMembers, change.WriteLog, change.FinishRecovery}
	setAsideSteps = []change.Step{change.SaveYield, change.StopPostgres, change.MoveData, change.MoveState, change.AdoptMembers, change.AdoptLineage, change.ForgetYield}

	recoveryStory = story{"recovery from a standby", Schedule{Seed: 1, Nodes: 5, K: 1, Faults: []Fault{
		{2000, "lose-majority", 1, 2, 22000}, {7000, "recover", 1, 0, 0}, {17000, "recover", 1, 0, 0},
	}}, 1, 6000, 12, 5, slices.Concat(recoverySteps, rollbackSteps, []change.Step{change.AwaitPromotion})}
	lonePrimaryStory = story{"recovery from a primary without standbys", Schedule{Seed: 1, Nodes: 3, Witness: true, K: 1, Faults: []Fault{
		{2000, "power-off", 1, 0, 25000}, {10000, "power-off", 2, 0, 17000}, {15000, "recover", 0, 0, 0},
	}}, 0, 14000, 10, 5, slices.Concat(recoverySteps, rollbackSteps)}
	staleFounderStory = story{"stale founder", Schedule{Seed: 1, Nodes: 3, Founders: 1, K: 1, Faults: []Fault{
		{5900, "snapshot", 0, 0, 0}, {6000, "join", 1, 0, 0}, {6500, "join", 2, 0, 0}, {18000, "return-stale", 0, 0, 5000},
	}}, 0, 18000, 7, 6, setAsideSteps}
	upgradeStory = story{"upgrade", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{3000, "upgrade", 0, 0, 0}, {20000, "upgrade", 0, 0, 0},
	}}, 0, 2000, 8, 3, []change.Step{change.StopPostgres, change.SaveRelease}}
	standbyUpgradeStory = story{"upgrade of a standby", upgradeStory.schedule, 1, 2000, 3, 2, upgradeStory.reaches}
	keeperLostStory     = story{"upgrade that loses its keeper", Schedule{Seed: 1, Nodes: 3, Witness: true, K: 1, Faults: []Fault{
		{3000, "upgrade", 0, 0, 0}, {3900, "power-off", 1, 0, 6000}, {20000, "upgrade", 0, 0, 0},
	}}, 1, 2000, 3, 2, upgradeStory.reaches}
	laggingStandbyStory = story{"upgrade of a standby with unwritten pages", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{2500, "lag-replay", 1, 0, 9000}, {3000, "upgrade", 0, 0, 0},
	}}, 1, 2000, 3, 0, upgradeStory.reaches}
	damagedStandbyStory = story{"upgrade of a damaged standby", Schedule{Seed: 1, Nodes: 3, Witness: true, K: 1, Faults: []Fault{
		{2500, "damage-page", 1, 0, 0}, {6000, "upgrade", 0, 0, 0},
	}}, 1, 2000, 3, 0, upgradeStory.reaches}
	abortStory = story{"upgrade that is aborted while cloning", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{2000, "no-clone", 1, 0, 14000}, {2000, "no-clone", 2, 0, 14000}, {3000, "upgrade", 0, 0, 0}, {10000, "abort-upgrade", 0, 0, 0},
	}}, 2, 9000, 5, 2, upgradeStory.reaches}
)

// crashes yields the story with a crash after each step, and with a second one after each step
// that follows. Either the hosts lose power, or only the agents die.
func (s story) crashes() iter.Seq[Schedule] {
	return func(yield func(Schedule) bool) {
		for second := -1; second < s.resumed; second++ {
			for _, what := range []string{"interrupt-agent", "interrupt"} {
				for first := range s.steps {
					x := s.schedule
					x.Faults = append(slices.Clone(x.Faults), Fault{s.at, what, s.node, first, 300})
					if second >= 0 {
						x.Faults = append(x.Faults, Fault{s.at + 1, what, s.node, second, 300})
					}
					if !yield(x) {
						return
					}
				}
			}
		}
	}
}

// An undisturbed upgrade links both standbys, twice. An unfit one clones.
func TestStandbysLink(t *testing.T) {
	for _, x := range []struct {
		story
		links int
	}{{upgradeStory, 4}, {laggingStandbyStory, 1}, {damagedStandbyStory, 0}} {
		if r := Run(x.schedule, nil); r.Broken != "" || r.Cover.Events["Linked"] != x.links {
			t.Errorf("%s: %d links, want %d; %s", x.name, r.Cover.Events["Linked"], x.links, r.Broken)
		}
	}
}

func TestCrashAfterEveryStep(t *testing.T) {
	crashAfterEveryStep(t, recoveryStory, lonePrimaryStory, staleFounderStory, upgradeStory, standbyUpgradeStory, keeperLostStory, laggingStandbyStory, damagedStandbyStory, abortStory)
}

func crashAfterEveryStep(t *testing.T, stories ...story) {
	for _, s := range stories {
		t.Run(s.name, func(t *testing.T) {
			cover := NewCoverage()
			for x := range s.crashes() {
				x.Mutation = mutation(t)
				r := Run(x, nil)
				cover.Add(r.Cover)
				if r.Broken != "" {
					kept(t, Shrink(x))
					t.Fatalf("at %d ms: %s", r.At, r.Broken)
				}
			}
			for _, step := range s.reaches {
				if cover.Interrupted[step] == 0 {
					t.Errorf("no crash after %s", step)
				}
			}
		})
	}
}
