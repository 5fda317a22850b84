package change

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// wholePlan returns the steps of a rebuild in which none fails.
func wholePlan(f RebuildFacts) (all []Step, err error) {
	for {
		steps, err := PlanRebuild(f)
		if len(steps) == 0 {
			return all, err
		}
		all, f.After = append(all, steps...), steps[len(steps)-1]
	}
}

// standbyC is a standby with data, in a cluster with the primary a and the synchronous standby b.
func standbyC() RebuildFacts {
	b := cluster.Member{Node: "b", Incarnation: 2}
	state := cluster.ClusterState{Primary: cluster.Member{Node: "a", Incarnation: 1}, S: []cluster.Member{b}, Nodes: []cluster.Node{{ID: "c"}}}
	return RebuildFacts{HasData: true, SameMajor: true, CanRepair: true, Disks: []DiskSpace{{Free: 100 << 20, Old: 90 << 20, Needed: 90 << 20}},
		Copies: Copies{Self: "c", State: state, Sound: []cluster.Member{b}, PrimaryOpen: true, StandbyStreams: true}}
}

func TestPlanRebuild(t *testing.T) {
	type edit func(*RebuildFacts)
	var (
		full     edit = func(f *RebuildFacts) { f.FullCopy = true }
		tight    edit = func(f *RebuildFacts) { f.Disks[0].Free = 50 << 20 }
		tooSmall edit = func(f *RebuildFacts) { f.Disks[0].Free, f.Disks[0].Old = 50<<20, 40<<20 }
		silent   edit = func(f *RebuildFacts) { f.Copies.Sound = nil }
		alone    edit = func(f *RebuildFacts) { f.Copies.State.S, f.Copies.StandbyStreams = nil, false }
		damaged  edit = func(f *RebuildFacts) { f.Copies.PrimaryDamaged = true }
		reinit   edit = func(f *RebuildFacts) { f.Copies.State.Nodes[0].Reinit = true }
		rewound  edit = func(f *RebuildFacts) { f.HalfRewound = true }
		blank    edit = func(f *RebuildFacts) { f.HasData, f.SameMajor = false, false }
		resumed  edit = func(f *RebuildFacts) { f.Unfinished = true }
		refused  edit = func(f *RebuildFacts) { f.Probe.Err = errors.New("no room") }
		upgraded edit = func(f *RebuildFacts) { f.SameMajor, f.Linkable = false, true }
		noLinks  edit = func(f *RebuildFacts) { f.FailedLinks = LinkTries }
	)
	keeper := func(node cluster.NodeID) edit {
		return func(f *RebuildFacts) {
			f.Copies.State.Upgrade = cluster.Upgrade{Phase: cluster.UpgradeCloning, Keeper: cluster.Member{Node: node}}
		}
	}
	seed := func(result SeedResult) edit {
		return func(f *RebuildFacts) { f.CanSeed, f.FirstDirectory, f.Seed = true, true, result }
	}
	decisive := []Step{CatchUp, RequestClone, RunRewind, CheckSource, ResumeStaging, DeleteData, TakeData, CopyData, FetchPages, RestoreBackup,
		DiscardStaging, BaseBackup, LinkFiles}
	for _, c := range []struct {
		name    string
		edits   []edit
		want    []Step
		refusal string
	}{
		{"another standby has the data", nil, []Step{CheckSource, TakeData, FetchPages}, ""},
		{"that standby is silent", []edit{silent}, []Step{CheckSource, CopyData, FetchPages}, ""},
		{"the primary is damaged", []edit{damaged}, []Step{CheckSource, CopyData, FetchPages}, ""},
		{"consent does not count while there is space", []edit{alone, reinit}, []Step{CopyData, FetchPages}, ""},
		{"consent makes space for a repair", []edit{alone, reinit, tight}, []Step{TakeData, FetchPages}, ""},
		{"consent makes space for a clone", []edit{alone, reinit, tight, full}, []Step{DeleteData, BaseBackup}, ""},
		{"the last copy does not fit twice", []edit{alone, tight}, nil, "holdfast reinit"},
		{"a silent standby is no copy", []edit{silent, tight, full}, []Step{CheckSource}, "holdfast reinit"},
		{"a redundant copy makes space", []edit{tight, full}, []Step{CheckSource, DeleteData, BaseBackup}, ""},
		{"not even one copy fits", []edit{reinit, tooSmall}, nil, "free disk space"},
		{"a half-rewound directory is worthless", []edit{silent, rewound, tight, full}, []Step{DeleteData, BaseBackup}, ""},
		{"a damaged member has a checked source", []edit{func(f *RebuildFacts) { f.ForDamage = true }}, []Step{TakeData, FetchPages}, ""},
		{"a source is checked once", []edit{func(f *RebuildFacts) { f.SourceChecked = true }}, []Step{TakeData, FetchPages}, ""},
		{"repairs keep failing", []edit{alone, func(f *RebuildFacts) { f.FailedRepairs = RepairTries }}, []Step{BaseBackup}, ""},
		{"the source refuses a repair", []edit{alone, refused}, []Step{BaseBackup}, ""},
		{"the source does not answer", []edit{alone, refused, func(f *RebuildFacts) { f.Probe.Disconnected = true }}, nil, "no room"},
		{"an attempt is resumed", []edit{blank, resumed}, []Step{ResumeStaging, FetchPages}, ""},
		{"a refusal does not discard that attempt", []edit{blank, resumed, refused}, nil, "no room"},
		{"another repair format does", []edit{blank, resumed, refused, func(f *RebuildFacts) { f.Probe.Unsupported = true }}, []Step{BaseBackup}, ""},
		{"a new member is seeded", []edit{blank, seed(Seeded)}, []Step{RestoreBackup}, ""},
		{"there is no backup", []edit{blank, seed(NoBackup)}, []Step{RestoreBackup, BaseBackup}, ""},
		{"the backup is unusable", []edit{blank, seed(SeedFailed)}, []Step{RestoreBackup, DiscardStaging, BaseBackup}, ""},
		{"an upgrade links", []edit{upgraded}, []Step{LinkFiles}, ""},
		{"the keeper keeps its data", []edit{upgraded, noLinks, tight, reinit, keeper("c")}, nil, "only copy"},
		{"the others need not", []edit{upgraded, noLinks, tight, keeper("b")}, []Step{DeleteData, BaseBackup}, ""},
		{"a rewind", []edit{func(f *RebuildFacts) { f.Need = NeedsRewind }}, []Step{RunRewind}, ""},
		{"a second rewind", []edit{rewound, func(f *RebuildFacts) { f.Need = NeedsRewind }}, nil, "interrupted"},
		{"a catch-up begins", []edit{func(f *RebuildFacts) { f.Need = NeedsWAL }}, []Step{CatchUp}, ""},
		{"a catch-up stands still", []edit{func(f *RebuildFacts) { f.Need, f.CatchUp.Idle = NeedsWAL, time.Hour }}, []Step{RequestClone}, ""},
	} {
		f := standbyC()
		for _, e := range c.edits {
			e(&f)
		}
		got, err := wholePlan(f)
		got = slices.DeleteFunc(got, func(s Step) bool { return !slices.Contains(decisive, s) })
		if !slices.Equal(got, c.want) || (err != nil) != (c.refusal != "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %v, %v; want %v, %q", c.name, got, err, c.want, c.refusal)
		}
	}
}

func TestPostgresIsStoppedDuringTheCheck(t *testing.T) {
	if steps, _ := PlanRebuild(standbyC()); !slices.Equal(steps, []Step{StopPostgres, CheckSource, ProbeSource}) {
		t.Errorf("the rebuild begins with %v", steps)
	}
}

func TestCleanUpAfterFailure(t *testing.T) {
	for _, c := range []struct {
		failed   Step
		linkable bool
		left     Remains
		want     []Step
	}{
		{MeasureSpace, false, Remains{HasData: true}, nil},
		{FetchPages, false, Remains{HasData: true}, []Step{ReleaseSlot, DiscardStaging}},
		{FetchPages, false, Remains{}, []Step{ReleaseSlot}},
		{FetchPages, false, Remains{NearlyFull: true}, []Step{ReleaseSlot, DiscardStaging}},
		{ForgetFullCopy, false, Remains{HasData: true}, nil},
		{LinkFiles, true, Remains{HasData: true, OldMajor: true}, []Step{DiscardStaging}},
		{FinishInstall, true, Remains{HasData: true}, nil},
		{RunRewind, false, Remains{HasData: true}, []Step{AbortRewind}},
		{RunRewind, false, Remains{HasData: true, Overwritten: true}, nil},
	} {
		f := standbyC()
		f.After, f.Failed, f.Linkable, f.Remains = c.failed, true, c.linkable, c.left
		if got, err := PlanRebuild(f); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s fails and leaves %+v: got %v, %v; want %v", c.failed, c.left, got, err, c.want)
		}
	}
}

func TestResumeRebuild(t *testing.T) {
	for _, c := range []struct {
		left Leftovers
		want []Step
	}{
		{Leftovers{Pending: 2, Staged: 2}, []Step{SwapData, SettleLayout, FinishInstall, ClearStaging}},
		{Leftovers{Pending: 2, Staged: 1, InPlace: 2, Directory: true, HasData: true}, []Step{SettleLayout, FinishInstall, ClearStaging}},
		{Leftovers{Pending: 2, Staged: 2, InPlace: 1, Directory: true, HasData: true}, []Step{ClearStaging}},
		{Leftovers{Staged: 1, Directory: true}, nil},
		{Leftovers{}, nil},
	} {
		if got := ResumeRebuild(c.left); !slices.Equal(got, c.want) {
			t.Errorf("%+v: got %v, want %v", c.left, got, c.want)
		}
	}
}
