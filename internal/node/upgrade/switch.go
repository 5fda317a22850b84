package upgrade

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// ReleaseChange is the error that ends a run of the agent that has read another release than its own.
type ReleaseChange struct {
	State cluster.ClusterState
	Sound cluster.Incarnation // see pgversion.File.Sound
}

func (e *ReleaseChange) Error() string {
	return fmt.Sprintf("switch to PostgreSQL %d", e.State.Release.Major)
}

// SwitchRelease stops Postgres, records the release for the next run, and returns process.ErrRestart.
func SwitchRelease(ctx context.Context, o *process.Options, c ReleaseChange) error {
	s, err := newReleaseSwitch(ctx, o, c.State)
	if err != nil {
		return err
	}
	s.next.Sound = c.Sound
	o.Log.Info("switching to the cluster's PostgreSQL version", "major", c.State.Release.Major, "bin", s.bin)
	return process.RunSteps(ctx, change.SwitchRelease(cluster.Correct), s.do)
}

// releaseSwitch changes the release while the rest of the agent is not running.
type releaseSwitch struct {
	o    *process.Options
	next pgversion.File
	bin  string
}

// newReleaseSwitch finds the programs of r, and changes nothing.
func newReleaseSwitch(ctx context.Context, o *process.Options, r cluster.ClusterState) (_ releaseSwitch, err error) {
	old, _ := pgversion.Load(o.Config)
	f := pgversion.File{Format: pgversion.Format, Release: r.Release, Bins: map[int]string{}, Elected: r.Primary.Incarnation}
	maps.Copy(f.Bins, old.Bins)
	if from := cmp.Or(old.Release.Major, r.Upgrade.From.Major); from != 0 && f.Bins[from] == "" {
		f.Bins[from] = o.BinDir
	}
	bin := o.BinDir
	if r.Release.Major != 0 {
		if bin, err = f.FindPrograms(ctx, o.Config); err != nil {
			return releaseSwitch{}, process.Refusal(err)
		}
		f.Bins[r.Release.Major] = bin
	}
	return releaseSwitch{o, f, bin}, nil
}

// do executes one step.
func (s releaseSwitch) do(ctx context.Context, step change.Step) error {
	switch step {
	case change.StopPostgres:
		return guard.StopNow(ctx, *s.o)
	case change.SaveRelease:
		s.o.BinDir = s.bin
		return s.next.Save(s.o.Config)
	}
	return change.UnknownStepError{Step: step}
}
