package upgrade

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/testutil/nodetest"
)

func TestReleaseSwitchInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := nodetest.NewSurvivor(t)
	c, r := s.Options.Config, s.State
	r.Release, r.Primary.Incarnation = cluster.Release{Major: s.Major, Bin: s.Options.BinDir}, 99
	converted := c.Postgres.Data + ".holdfast-upgrade"
	s.Link(c.Postgres.Data, converted)
	incarnation := filepath.Join(converted, "holdfast.incarnation")
	nodetest.Must(t, errors.Join(os.Remove(incarnation), os.WriteFile(incarnation, []byte("99\n"), 0o644)))
	s.StartPostgres()

	x, err := newReleaseSwitch(t.Context(), &s.Options, r)
	nodetest.Must(t, err)
	for _, crashed := range s.Record(change.SwitchRelease(cluster.Correct), x.do) {
		s.Restore(crashed)
		f, err := pgversion.Load(c)
		nodetest.Must(t, err)
		if f.Release != r.Release { // the agent reads the cluster state again
			nodetest.MustRestart(t, SwitchRelease(t.Context(), &s.Options, ReleaseChange{State: r}))
		}
		s.Agent(func(a *nodetest.Parts) {
			if a.Proc.Release.Release != r.Release || a.Inst.Incarnation() != r.Primary.Incarnation {
				t.Errorf("after %s: release %+v, incarnation %d", crashed.After, a.Proc.Release.Release, a.Inst.Incarnation())
			}
		})
	}
}

func TestUnknownUpgradeStepIsAnError(t *testing.T) {
	if _, ok := errors.AsType[change.UnknownStepError](releaseSwitch{}.do(t.Context(), change.MoveLog)); !ok {
		t.Error("a release switch accepts a step of another list")
	}
	if _, ok := errors.AsType[change.UnknownStepError](new(Upgrader).do(t.Context(), change.MoveLog, cluster.Upgrade{})); !ok {
		t.Error("an upgrade accepts a step of another list")
	}
}
