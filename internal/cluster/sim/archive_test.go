package sim

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// Both standbys miss commits that the primary then takes along, except into the archive.
var archivedRecoveryStory = story{"recovery that replays the archive", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
	{0, "ship-wal", 0, 0, 50}, {2000, "power-off", 1, 0, 5000}, {6900, "lose-majority", 1, 1, 22000}, {11000, "recover", 1, 0, 0}, {21000, "recover", 1, 0, 0},
}}, 1, 10000, 13, 1, slices.Concat(recoverySteps, []change.Step{change.ReplayArchive})}

// The archive has only the history that a rollback gave up, and the standby is from before its target.
var archivedRollbackStory = story{"forced failover to a standby that missed a rollback", Schedule{Seed: 1, Nodes: 3, Witness: true, K: 1, Faults: []Fault{
	{0, "ship-wal", 0, 0, 60000}, {2000, "power-off", 1, 0, 18000}, {12000, "roll-back", 0, 20, 100}, {19500, "power-primary", 0, 0, 14000},
	{24000, "force", 0, 0, 0}, {31000, "force", 0, 0, 0},
}}, 1, 33000, 1, 0, nil}

func TestCrashAfterEveryStepOfAReplay(t *testing.T) {
	crashAfterEveryStep(t, archivedRecoveryStory, archivedRollbackStory)
}

func TestSimArchive(t *testing.T) {
	schedules, replayed := max(40, count()/5), 0
	for i := range uint64(schedules) {
		s := generateArchive(*firstSeed + i)
		s.Mutation = mutation(t)
		r := Run(s, nil)
		if r.Broken != "" {
			kept(t, Shrink(s))
			t.Fatalf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
		}
		replayed += min(r.Cover.Events["SegmentReplayed"], 1)
	}
	t.Logf("the archive was replayed in %d of %d schedules", replayed, schedules)
	if replayed < schedules/4 {
		t.Error("that is too few")
	}
}
