package setaside

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/testutil/nodetest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// The crash comes between the rename of the data directory and the creation of an empty one.
func TestSetAsideRepairsALinkedDataDirectory(t *testing.T) {
	dir := t.TempDir()
	link, target, suffix := filepath.Join(dir, "data"), filepath.Join(dir, "disk", "pg"), setAsideSuffix+"1"
	nodetest.Must(t, errors.Join(os.MkdirAll(filepath.Join(target+suffix, "base"), 0o700), os.Symlink("disk/pg", link)))
	nodetest.Must(t, datadir.SetAside(link, suffix))
	if entries, err := os.ReadDir(link); err != nil || len(entries) > 0 {
		t.Errorf("the data directory has %v: %v", entries, err)
	}
	if found := datadir.FindSetAside(link, setAsideSuffix); len(found) != 1 {
		t.Errorf("the alarm names %v", found)
	}
}

// Node a crashed after it had decided to yield to the cluster of b and c.
func TestReleasedSetAsideIsFinished(t *testing.T) {
	released.EachWith(t, "set-aside.json", func(t *testing.T, r released.Release) {
		y := released.Decode[Yield](t, r.Read(t, "set-aside.json"))
		c := &config.Node{Node: "a", State: filepath.Dir(r.Copy(t, "set-aside.json")), Members: []config.Member{{Name: "a", Witness: true}}}
		if err := os.WriteFile(filepath.Join(c.State, "system"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := Finish(t.Context(), process.Options{Config: c}); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(c.State, "state"+y.Suffix, "system")); err != nil {
			t.Errorf("the state was not set aside: %v", err)
		}
		roster, err := membership.Load(c)
		if lineage := lineage.Load(c.State).Get(); err != nil || len(roster.Current().Hosts) != 3 || lineage != y.Lineage || lineage.Born == 0 {
			t.Errorf("members %+v, lineage %+v, %v", roster.Current(), lineage, err)
		}
	})
}

func TestUnknownSetAsideStepIsAnError(t *testing.T) {
	if _, ok := errors.AsType[change.UnknownStepError](mover{o: process.Options{Config: &config.Node{}}}.do(t.Context(), change.MoveLog)); !ok {
		t.Error("a move aside accepts a step of another list")
	}
}
