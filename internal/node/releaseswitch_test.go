package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

func TestReleaseSwitchInterruptedAfterEveryStep(t *testing.T) {
	t.Parallel()
	s := newSurvivor(t)
	c, r := s.o.Config, s.state
	r.Release, r.Primary.Incarnation = cluster.Release{Major: s.major, Bin: s.o.BinDir}, 99
	converted := c.Postgres.Data + ".holdfast-upgrade"
	s.link(c.Postgres.Data, converted)
	incarnation := filepath.Join(converted, "holdfast.incarnation")
	succeed(t, errors.Join(os.Remove(incarnation), os.WriteFile(incarnation, []byte("99\n"), 0o644)))
	s.startPostgres()

	x, err := newReleaseSwitch(t.Context(), &s.o, r)
	succeed(t, err)
	for _, crashed := range s.record(change.SwitchRelease(cluster.Correct), x.do) {
		s.restore(crashed)
		f, err := loadRelease(c)
		if succeed(t, err); f.Release != r.Release { // the agent reads the cluster state again
			restarts(t, switchRelease(t.Context(), &s.o, releaseChange{state: r}))
		}
		s.agent(func(a *parts) {
			if a.release.Release != r.Release || a.inst.Incarnation() != r.Primary.Incarnation {
				t.Errorf("after %s: release %+v, incarnation %d", crashed.after, a.release.Release, a.inst.Incarnation())
			}
		})
	}
}

func TestUnknownUpgradeStepIsAnError(t *testing.T) {
	if _, ok := errors.AsType[change.UnknownStepError](releaseSwitch{}.do(t.Context(), change.MoveLog)); !ok {
		t.Error("a release switch accepts a step of another list")
	}
	if _, ok := errors.AsType[change.UnknownStepError](new(upgrader).do(t.Context(), change.MoveLog, cluster.Upgrade{})); !ok {
		t.Error("an upgrade accepts a step of another list")
	}
}
