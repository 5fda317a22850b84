package change

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestEveryLinkConditionIsNeeded(t *testing.T) {
	stopped := Stopped{System: 7, Clean: true, Checkpoint: 100, Timeline: 2, End: 220, Checksums: true}
	proven := LinkFacts{Source: LinkSource{Old: stopped, Incarnation: 9}, Upstream: cluster.Member{Node: "a", Incarnation: 9}, Own: stopped, Sound: true}
	if err := CheckLink(proven); err != nil {
		t.Fatal(err)
	}
	for name, spoil := range map[string]func(*LinkFacts){
		"damage":             func(f *LinkFacts) { f.Sound = false },
		"another attempt":    func(f *LinkFacts) { f.Source.Incarnation = 8 },
		"a crashed primary":  func(f *LinkFacts) { f.Source.Old.Clean = false },
		"a crashed standby":  func(f *LinkFacts) { f.Own.Clean = false },
		"another system":     func(f *LinkFacts) { f.Own.System = 6 },
		"no checksums":       func(f *LinkFacts) { f.Own.Checksums = false },
		"an old checkpoint":  func(f *LinkFacts) { f.Own.Checkpoint = 50 },
		"a later checkpoint": func(f *LinkFacts) { f.Own.Checkpoint = 150 },
		"another timeline":   func(f *LinkFacts) { f.Own.Timeline = 3 },
		"later pages":        func(f *LinkFacts) { f.Own.End = 228 },
		"no facts":           func(f *LinkFacts) { *f = LinkFacts{Sound: true} },
	} {
		f := proven
		spoil(&f)
		if CheckLink(f) == nil {
			t.Errorf("a standby links despite %s", name)
		}
	}
}

func TestLinkFilesWaitForEveryStandby(t *testing.T) {
	upgraded := func(id cluster.NodeID) UpgradeMember {
		return UpgradeMember{Node: id, Postgres: cluster.Postgres{Exists: true}}
	}
	all, withoutB := []UpgradeMember{upgraded("a"), upgraded("b")}, []UpgradeMember{upgraded("a")}
	for _, x := range []struct {
		phase   cluster.UpgradePhase
		self    cluster.NodeID
		members []UpgradeMember
		age     time.Duration
		want    bool
	}{
		{cluster.UpgradeConverting, "a", all, time.Hour, true},
		{cluster.UpgradeDone, "a", withoutB, time.Minute, true},
		{cluster.UpgradeDone, "a", append(withoutB, UpgradeMember{Node: "b", Postgres: cluster.Postgres{OtherMajor: true}}), time.Minute, true},
		{cluster.UpgradeDone, "a", withoutB, time.Hour, false},
		{cluster.UpgradeAnalyzing, "a", all, 0, false},
		{cluster.UpgradeDone, "b", withoutB, 0, false},
		{cluster.UpgradeRolledBack, "a", withoutB, 0, false},
	} {
		r := cluster.ClusterState{Primary: cluster.Member{Node: "a"}, Nodes: []cluster.Node{{ID: "a"}, {ID: "b"}, {ID: "w", Witness: true}}, Upgrade: cluster.Upgrade{Phase: x.phase}}
		if got := NeedsLinkFiles(r, UpgradeFacts{Self: x.self, Members: x.members}, x.age); got != x.want {
			t.Errorf("%+v: got %v", x, got)
		}
	}
}
