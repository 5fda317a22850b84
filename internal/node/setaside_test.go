package node

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestSetAsideInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	c := s.Options.Config
	s.StartPostgres()
	y := yielder{s.Options, &yieldError{Format: setAsideFormat, Suffix: setAsideSuffix + "1", Membership: s.State.Membership, Lineage: change.Lineage{Born: 5}}}
	y.to.Membership.Version = 9
	resume := func() []image {
		if !present(filepath.Join(c.State, setAsideFile)) {
			return nil
		}
		return s.Record(change.ResumeSetAside(cluster.Correct), y.do)
	}
	for _, x := range s.Record(change.SetAside(cluster.Correct), y.do) {
		s.CrashTwice(x, resume, func(when string) {
			succeed(t, finishYield(t.Context(), s.Options))
			kept, err := quorum.Inspect(filepath.Join(c.State, "state"+y.to.Suffix, "register"))
			if err != nil || kept.Voter != formerVoter || !present(filepath.Join(c.Postgres.Data+y.to.Suffix, "global", "pg_control")) {
				t.Errorf("%s: the Raft log or the data was not kept: %+v, %v", when, kept, err)
			}
			s.Agent(func(a *parts) {
				var d cluster.Disk
				if err := newBootstrapper(a.Proc, a.Obs, a.Store, a.Client, a.Inst, nil, nil, nil).Inspect(&d); err != nil || !change.IsBlank(d) || present(filepath.Join(c.State, setAsideFile)) {
					t.Errorf("%s: not blank: %+v, %v", when, d, err)
				}
				if !reflect.DeepEqual(a.Proc.Roster.Current(), y.to.Membership) || a.Proc.Lineage.Get() != y.to.Lineage {
					t.Errorf("%s: members %+v, lineage %+v", when, a.Proc.Roster.Current(), a.Proc.Lineage.Get())
				}
			})
		})
	}
}

// The crash comes between the rename of the data directory and the creation of an empty one.
func TestSetAsideRepairsALinkedDataDirectory(t *testing.T) {
	dir := t.TempDir()
	link, target, suffix := filepath.Join(dir, "data"), filepath.Join(dir, "disk", "pg"), setAsideSuffix+"1"
	succeed(t, errors.Join(os.MkdirAll(filepath.Join(target+suffix, "base"), 0o700), os.Symlink("disk/pg", link)))
	succeed(t, instance.SetAside(link, suffix))
	if entries, err := os.ReadDir(link); err != nil || len(entries) > 0 {
		t.Errorf("the data directory has %v: %v", entries, err)
	}
	if found := instance.FindSetAside(link, setAsideSuffix); len(found) != 1 {
		t.Errorf("the alarm names %v", found)
	}
}

// Node a crashed after it had decided to yield to the cluster of b and c.
func TestReleasedSetAsideIsFinished(t *testing.T) {
	released.EachWith(t, "set-aside.json", func(t *testing.T, r released.Release) {
		y := released.Decode[yieldError](t, r.Read(t, "set-aside.json"))
		c := &config.Node{Node: "a", State: filepath.Dir(r.Copy(t, "set-aside.json")), Members: []config.Member{{Name: "a", Witness: true}}}
		if err := os.WriteFile(filepath.Join(c.State, "system"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := finishYield(t.Context(), Options{Config: c}); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(c.State, "state"+y.Suffix, "system")); err != nil {
			t.Errorf("the state was not set aside: %v", err)
		}
		roster, err := membership.Load(c)
		if lineage := loadLineage(c.State).Get(); err != nil || len(roster.Current().Hosts) != 3 || lineage != y.Lineage || lineage.Born == 0 {
			t.Errorf("members %+v, lineage %+v, %v", roster.Current(), lineage, err)
		}
	})
}

func TestUnknownSetAsideStepIsAnError(t *testing.T) {
	if _, ok := errors.AsType[change.UnknownStepError](yielder{o: Options{Config: &config.Node{}}}.do(t.Context(), change.MoveLog)); !ok {
		t.Error("a move aside accepts a step of another list")
	}
}
