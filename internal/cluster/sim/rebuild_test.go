package sim

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// rebuildStory is a story in which a node is rebuilt. With a witness, the other node is the primary.
func rebuildStory(name string, witness bool, node int, reaches []change.Step, faults ...Fault) story {
	faults = append([]Fault{{1000, "crash-in-rebuilds", node, 0, 0}}, faults...)
	return story{name, Schedule{Seed: 1, Nodes: 3, Witness: witness, K: 1, Faults: faults}, node, 2000, len(reaches) + 4, 2, reaches}
}

var (
	installSteps = []change.Step{change.SavePending, change.SwapData, change.SettleLayout, change.FinishInstall, change.RemoveOld}
	cloneSteps   = slices.Concat([]change.Step{change.StopPostgres, change.DiscardSpool, change.ClearStaging, change.SaveWAL, change.MeasureSpace,
		change.ReserveWAL, change.ReleaseOldSlot}, installSteps)

	redundantCopyStory = rebuildStory("repair in place", false, 2,
		append([]change.Step{change.CheckSource, change.ProbeSource, change.TakeData, change.FetchPages}, cloneSteps...),
		Fault{3000, "remove-wal", 2, 0, 0})
	onlyCopyStory = rebuildStory("repair of the only other copy", true, 1,
		append([]change.Step{change.ProbeSource, change.CopyData, change.FetchPages}, cloneSteps...),
		Fault{3000, "remove-wal", 1, 0, 0})
	tightStory = rebuildStory("clone without space for two copies", false, 2,
		append([]change.Step{change.DeleteData, change.BaseBackup, change.ForgetFullCopy}, cloneSteps...),
		Fault{2500, "full-copy", 2, 0, 0}, Fault{2500, "tight-disk", 2, 0, 20000}, Fault{3000, "remove-wal", 2, 0, 0})
	onlyCopyTightStory = rebuildStory("clone of the only other copy without space", true, 1,
		[]change.Step{change.StopPostgres, change.MeasureSpace},
		Fault{2500, "full-copy", 1, 0, 0}, Fault{2500, "tight-disk", 1, 0, 15000}, Fault{3000, "remove-wal", 1, 0, 0})
	seedStory = rebuildStory("seed", false, 2, append([]change.Step{change.RestoreBackup}, cloneSteps...),
		Fault{2500, "archive", 2, 0, 0}, Fault{3000, "wipe", 2, 0, 500})
	rewindStory = rebuildStory("rewind", false, 0,
		[]change.Step{change.StopPostgres, change.LocateFork, change.SaveDivergedWAL, change.PrepareRewind, change.RecoverCrash, change.MarkRewind,
			change.RunRewind, change.UnmarkRewind, change.CheckRewind},
		Fault{3000, "isolate", 0, 0, 6000})
	linkStory = rebuildStory("link", false, 1,
		append([]change.Step{change.OpenLinkSet, change.ClearStaging, change.PlanLayout, change.LinkFiles, change.ReserveLinkWAL}, installSteps...),
		Fault{3000, "upgrade", 0, 0, 0})
)

func TestCrashAfterEveryRebuildStep(t *testing.T) {
	crashAfterEveryStep(t, redundantCopyStory, onlyCopyStory, tightStory, onlyCopyTightStory, seedStory, rewindStory, linkStory)
}

// withRebuilds is a generated schedule in which members lack WAL or disk space, and crash during their rebuilds.
func withRebuilds(seed uint64) Schedule {
	s, r := generateForMoreFaults(seed), random{s: ^seed}
	for range 1 + r.n(3) {
		at, node := r.between(2000, 18000), r.n(s.Nodes)
		s.Faults = append(s.Faults,
			Fault{At: at - 2, What: "crash-in-rebuilds", Node: node},
			Fault{At: at - 1, What: []string{"tight-disk", "full-copy", "archive", "damage-page"}[r.n(4)], Node: r.n(s.Nodes), For: r.between(2000, 15000)},
			Fault{At: at - 1, What: []string{"interrupt", "interrupt-agent"}[r.n(2)], Node: node, To: r.n(20), For: r.between(100, 3000)},
			Fault{At: at, What: "remove-wal", Node: node})
	}
	return s
}

func TestRebuilds(t *testing.T) {
	for i := range uint64(count() / 5) {
		s := withRebuilds(*firstSeed + i)
		s.Mutation = mutation(t)
		if r := Run(s, nil); r.Broken != "" {
			kept(t, Shrink(s))
			t.Fatalf("seed %d at %d ms: %s", s.Seed, r.At, r.Broken)
		}
	}
}
