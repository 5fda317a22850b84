package rollback

import (
	"context"
	"errors"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// ErrElected ends a run of the agent that has read that its restored copy is elected.
var ErrElected = errors.New("install the restored copy")

// Install stops Postgres, makes the next run swap the directories, and returns process.ErrRestart.
func Install(ctx context.Context, o process.Options) error {
	p, err := process.New(o)
	if err != nil {
		return err
	}
	inst, err := instance.New(p.InstanceConfig())
	if err != nil {
		return err
	}
	defer inst.Close() //nolint:errcheck // the next run meets a hung disk too
	return process.RunSteps(ctx, change.InstallCopy(), func(ctx context.Context, step change.Step) error {
		switch step {
		case change.StopPostgres:
			return guard.Stop(ctx, inst, cluster.StopPostgres{Immediate: true}) // its data is given up
		case change.SavePending:
			return inst.ElectRestored()
		}
		return change.UnknownStepError{Step: step}
	})
}
