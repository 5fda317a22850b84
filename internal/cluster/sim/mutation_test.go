//go:build mutations

package sim

import (
	"flag"
	"iter"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

var safetyOnly = flag.Bool("safety-only", false, "a mutation that only stops the cluster does not count as found")

var within = flag.Int("within", 10000, "schedules within which a mutation has to be found")

// likely are schedules that noticed a mistake when they were last looked for. They
// are tried first; when the core or the model has changed since, the search goes
// through all of them.
var likely = map[cluster.Mutation]uint64{
	cluster.RaiseWithoutWait:          166,
	cluster.SampleBeforeInForce:       456,
	cluster.RowByCommit:               59,
	cluster.CASWithoutVersion:         49,
	cluster.UnknownMeansFailed:        89,
	cluster.RetryOnConflict:           117,
	cluster.LowerBeforeCommit:         285,
	cluster.ChoiceByReplay:            59,
	cluster.ChoiceByControlFile:       503,
	cluster.TimelineReused:            1863,
	cluster.IncarnationIgnored:        96,
	cluster.ReportBeforeReceiversGone: 143,
	cluster.CredentialKept:            1064,
	cluster.VoterUnchecked:            1552,
	cluster.FollowBeforeCommit:        832,
	cluster.AmnesiacCounted:           3626,
	cluster.InFlightForgotten:         239,
	cluster.ConsentNeverExpires:       151,
	cluster.AmnesiacLeads:             186,
	cluster.SelfPromotionTrusted:      21,
	cluster.SelfPromotedBehind:        57,
	cluster.RestartForgetsWrites:      276,
	cluster.HolderIgnored:             222,
	cluster.PermitsDurable:            472,
	cluster.LeaderIgnoresLinks:        179,
	cluster.PrimaryIgnoresLinks:       66,
	cluster.KeeperBehind:              678,
	cluster.AdmitsBeforeCopy:          27,
	cluster.ForceIgnoresUnreadArchive: 159,
}

// stories are where the mutations of the order of steps show.
var stories = map[cluster.Mutation]story{
	cluster.ResultOutlivesPhase:      keeperLostStory,
	cluster.ReleaseBeforeStop:        standbyUpgradeStory,
	cluster.LinksUnwritten:           laggingStandbyStory,
	cluster.LinksDamaged:             damagedStandbyStory,
	cluster.LogBeforeRevocation:      recoveryStory,
	cluster.FormerLogNotKept:         recoveryStory,
	cluster.FormerLogDiscardedEarly:  recoveryStory,
	cluster.RollbackAlwaysRemovesLog: recoveryStory,
	cluster.RollbackEndsEarly:        lonePrimaryStory,
	cluster.YieldNotSaved:            staleFounderStory,
	cluster.MovesRunningData:         staleFounderStory,
	cluster.MembersMovedAside:        staleFounderStory,
	cluster.YieldEndsEarly:           staleFounderStory,
	cluster.DeletesLastCopy:          onlyCopyTightStory,
	cluster.RepairsLastCopy:          onlyCopyStory,
	cluster.SwapsUnrecorded:          onlyCopyStory,
	cluster.GivesUpUnarchived:        undoStory,
	cluster.ElectsUnconfirmedCopy:    discardStory,
	cluster.DiscardsOfferedCopy:      discardStory,
	cluster.RollbackConsentStays:     lateConfirmationStory,
	cluster.RollbackUnmarked:         awayStory,
	cluster.ElectsGivenUp:            forcedAfterRollbackStory,
	cluster.ReplaysGivenUp:           archivedRollbackStory,
}

// TestMutations proves that the simulator would notice each known mistake: every
// wrong version of the core breaks an invariant within the schedules that the
// correct core passes.
func TestMutations(t *testing.T) {
	if testing.Short() {
		t.Skip("some thousand schedules: not with -short")
	}
	for m := cluster.Correct + 1; m < cluster.MutationEnd; m++ {
		t.Run(m.String(), func(t *testing.T) { find(t, m, *within) })
	}
}

// TestMutationSample is TestMutations for mutations that a few schedules find.
func TestMutationSample(t *testing.T) {
	for area, sample := range map[string][]cluster.Mutation{
		"failover": {cluster.NamingDropsX, cluster.QuorumOffByOne, cluster.NoRecruit, cluster.PriorityFirst, cluster.PromiseNotSynced, cluster.RemoveWithoutWait, cluster.DegradeBeforeCommit,
			cluster.IncompatiblePromoted},
		"recovery":  {cluster.RecoveryIgnoresLife, cluster.LogBeforeRevocation, cluster.FormerLogNotKept, cluster.FormerLogDiscardedEarly, cluster.RollbackAlwaysRemovesLog, cluster.RollbackEndsEarly},
		"excuses":   {cluster.RequiredUnblocked, cluster.RefusedForceStays, cluster.ForceOutlivesChange, cluster.RecoveryIgnoresLostWAL, cluster.WaitsForWiped},
		"archive":   {cluster.ForceSkipsArchive, cluster.ForceIgnoresUnreadArchive, cluster.RecoverySkipsArchive, cluster.ReplaysGivenUp},
		"damage":    {cluster.SwitchesToUnchecked, cluster.SwitchesForDamageAgain},
		"carry":     {cluster.CarriesWhileOpen, cluster.ElectsWithoutCarried, cluster.AdmitsBeforeReplay},
		"mode":      {cluster.RaisesModeUnspared},
		"overload":  {cluster.SlowIsDead, cluster.RepeatsVainFailover},
		"rebuild":   {cluster.DeletesLastCopy, cluster.RepairsLastCopy, cluster.SwapsUnrecorded, cluster.RewindUnmarked},
		"rollback":  {cluster.GivesUpUnarchived, cluster.ElectsUnconfirmedCopy, cluster.DiscardsOfferedCopy, cluster.RollbackConsentStays, cluster.RollbackUnmarked, cluster.ElectsGivenUp},
		"set-aside": {cluster.LineageIgnored, cluster.YieldNotSaved, cluster.MovesRunningData, cluster.MembersMovedAside, cluster.YieldEndsEarly},
		"upgrade":   {cluster.AdmitsBeforeCopy, cluster.ResultOutlivesPhase, cluster.ReleaseBeforeStop, cluster.LinksUnwritten, cluster.LinksDamaged},
	} {
		for _, m := range sample {
			t.Run(area+"/"+m.String(), func(t *testing.T) { find(t, m, 300) })
		}
	}
}

// find fails unless one of the candidates breaks an invariant with m.
func find(t *testing.T, m cluster.Mutation, seeds int) {
	tried := 0
	for s := range candidates(t, m, uint64(seeds)) {
		tried++
		s.Mutation = m
		if r := runMutated(s); r.Broken != "" && (!*safetyOnly || !strings.HasPrefix(r.Broken, "no write")) {
			t.Logf("found at attempt %d, with seed %d: %s", tried, s.Seed, r.Broken)
			return
		}
	}
	t.Errorf("not found in %d schedules: the model is too weak", tried)
}

// candidates yields the schedules in which to look for m, the most promising first.
func candidates(t *testing.T, m cluster.Mutation, seeds uint64) iter.Seq[Schedule] {
	generate := Generate
	switch m {
	case cluster.SelfPromotionTrusted, cluster.SelfPromotedBehind:
		generate = withSelfPromotions
	case cluster.LeaderIgnoresLinks, cluster.PrimaryIgnoresLinks:
		generate = generateFirewall
	case cluster.DamagedPromoted, cluster.RebuildFromUnchecked:
		generate = withDamagedPages
	case cluster.IncompatiblePromoted:
		generate = withOtherLocales
	case cluster.RaisesModeUnspared:
		generate = withDefaultMode
	case cluster.SwitchesToUnchecked, cluster.SwitchesForDamageAgain:
		generate = withDamagedPrimaries
	case cluster.SlowIsDead, cluster.RepeatsVainFailover:
		generate = generateStorm
	case cluster.RequiredUnblocked, cluster.RequiredGoesShort:
		generate = generateRequired
	case cluster.RefusedForceStays, cluster.ForceOutlivesChange:
		generate = generateForce
	case cluster.ElectsUnconfirmedCopy, cluster.DiscardsOfferedCopy, cluster.CarriesWhileOpen, cluster.ElectsWithoutCarried, cluster.AdmitsBeforeReplay:
		generate = generateRollback
	case cluster.ForceSkipsArchive, cluster.ForceIgnoresUnreadArchive, cluster.RecoverySkipsArchive, cluster.ReplaysGivenUp:
		generate = generateArchive
	case cluster.WaitsForWiped:
		generate = generateLostDisks
	}
	return func(yield func(Schedule) bool) {
		for s := range stories[m].crashes() {
			if !yield(s) {
				return
			}
		}
		if rare[m] != "" {
			for s, i := readKept(t, rare[m]), uint64(0); i < seeds; s.Seed, i = s.Seed+1, i+1 {
				if !yield(s) {
					return
				}
			}
		}
		if likely[m] != 0 && !yield(generate(likely[m])) {
			return
		}
		for seed := uint64(1); seed <= seeds && yield(generate(seed)); seed++ {
		}
	}
}

// runMutated reports a violation only if the correct core passes the same schedule.
func runMutated(s Schedule) Result {
	r := Run(s, nil)
	s.Mutation = cluster.Correct
	if r.Broken != "" && Run(s, nil).Broken != "" {
		r.Broken = ""
	}
	return r
}

// rare are mutations that only one in millions of schedules finds, and the kept schedule that did.
var rare = map[cluster.Mutation]string{
	cluster.WaitsForDiverged:       "both-standbys-diverged",
	cluster.LeavesAnyway:           "leaves-while-two-are-wiped",
	cluster.StartNotStopped:        "start-under-way-at-recruit",
	cluster.RollbackUnfenced:       "abort-while-the-keeper-clones",
	cluster.RecoveryIgnoresLostWAL: "survivor-loses-wal",
}

func readKept(t *testing.T, name string) Schedule {
	text, err := os.ReadFile("testdata/" + name + ".txt")
	s, parseErr := Parse(string(text))
	if err != nil || parseErr != nil {
		t.Fatal(err, parseErr)
	}
	return s
}

// TestShrink shrinks a failure of a wrong core to what it needs.
func TestShrink(t *testing.T) {
	for seed := uint64(1); seed < 200; seed++ {
		s := Generate(seed)
		s.Mutation = cluster.NamingDropsX
		if Run(s, nil).Broken == "" {
			continue
		}
		small := Shrink(s)
		if Run(small, nil).Broken == "" {
			t.Fatal("the shrunk schedule does not fail")
		}
		for i := range small.Faults {
			less := small
			less.Faults = slices.Delete(slices.Clone(small.Faults), i, i+1)
			if Run(less, nil).Broken != "" {
				t.Errorf("fault %d of %d could have gone too", i, len(small.Faults))
			}
		}
		return
	}
	t.Fatal("no schedule fails")
}

func mutation(t *testing.T) cluster.Mutation {
	if *mutant == "" {
		return cluster.Correct
	}
	for m := cluster.Correct; m < cluster.MutationEnd; m++ {
		if m.String() == *mutant {
			return m
		}
	}
	t.Fatalf("there is no mutation %q", *mutant)
	return 0
}
