package sim

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

var (
	copyInstallSteps = []change.Step{change.StopPostgres, change.SavePending}

	undoStory = story{"rollback and its undo", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{3000, "roll-back", 0, 20, 100}, {18000, "roll-back", 0, 0, 100},
	}}, 0, 2000, 11, 4, append(copyInstallSteps, change.SaveCarried, change.FinishArchive)}
	standbyUndoStory = story{"rollback of a standby", undoStory.schedule, 1, 2000, 5, 3, copyInstallSteps}
	requiredStory    = story{"rollback in mode required", Schedule{Seed: 1, Nodes: 3, Witness: true, K: 1, Mode: cluster.Required, Faults: undoStory.schedule.Faults},
		1, 2000, 5, 3, copyInstallSteps}
	// The former primary has confirmed commits that are given up while it is away.
	awayStory = story{"rollback without the former primary", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{4000, "power-off", 0, 0, 16000}, {11000, "roll-back", 0, 110, 100},
	}}, 1, 10000, 7, 0, copyInstallSteps}
	// It is the only data member that is left after the rollback.
	forcedAfterRollbackStory = story{"forced failover after a rollback", Schedule{Seed: 1, Nodes: 3, Witness: true, K: 1, Faults: []Fault{
		{4000, "power-off", 1, 0, 21000}, {16000, "roll-back", 0, 1000, 100}, {24000, "power-off", 0, 0, 9000}, {29000, "force", 0, 0, 0},
	}}, 2, 2000, 1, 0, nil}
	discardStory = story{"rollback beside the expiry of a copy", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{3000, "roll-back", 0, 20, 300}, {3660, "discard-copy", 1, 0, 0},
	}}, 1, 3600, 4, 0, []change.Step{change.WithdrawCopy, change.CheckCopyUnused, change.ForgetCopy, change.RemoveCopy}}
	// The second operator was shown the copy before the first attempt failed.
	lateConfirmationStory = story{"rollback that is confirmed after writes have reopened", Schedule{Seed: 1, Nodes: 3, K: 1, Faults: []Fault{
		{3000, "bucket-down", 0, 0, 4000}, {3000, "roll-back", 0, 1000, 300}, {3100, "roll-back", 0, 1000, 9000},
	}}, 2, 20000, 1, 0, nil}
)

func TestCrashAfterEveryRollbackStep(t *testing.T) {
	crashAfterEveryStep(t, undoStory, standbyUndoStory, requiredStory, awayStory, forcedAfterRollbackStory, discardStory, lateConfirmationStory)
}

// Without a crash, these stories install so many copies.
func TestRollbackStories(t *testing.T) {
	for _, x := range []struct {
		story
		installed int
	}{{undoStory, 6}, {requiredStory, 4}, {awayStory, 2}, {forcedAfterRollbackStory, 1}, {discardStory, 0}, {lateConfirmationStory, 0}} {
		if r := Run(x.schedule, nil); r.Broken != "" || r.Cover.Events["RolledBack"] != x.installed {
			t.Errorf("%s: %d copies were installed, want %d; %s", x.name, r.Cover.Events["RolledBack"], x.installed, r.Broken)
		}
	}
}

func TestRollbacks(t *testing.T) {
	installed := 0
	for seed := range uint64(count() / 3) {
		s := generateRollback(*firstSeed + seed)
		r := Run(s, nil)
		if r.Broken != "" {
			kept(t, Shrink(s))
			t.Fatalf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
		}
		installed += r.Cover.Events["RolledBack"]
	}
	if installed < count()/3 {
		t.Errorf("only %d copies were installed in %d schedules", installed, count()/3)
	}
}
