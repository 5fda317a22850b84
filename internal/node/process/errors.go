package process

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// ErrRefused marks a start or a command that a safety check refused. Nothing was changed.
var ErrRefused = errors.New("refused")

// Refusal wraps a non-nil error in ErrRefused.
func Refusal(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrRefused, err)
}

// ErrConfig marks a configuration that was rejected. The previous one stays in force.
var ErrConfig = errors.New("configuration rejected")

// ErrRemoved ends the agent of a node that is no longer a member.
var ErrRemoved = errors.New("removed from the cluster")

// ErrRemovedEarlier is ErrRemoved at a later start.
var ErrRemovedEarlier = fmt.Errorf("%w earlier", ErrRemoved)

// ErrRestart restarts the agent within the same operating system process, because its disk has changed.
var ErrRestart = errors.New("reinitialize the agent")

// RunSteps executes a list from package change, up to the first error. change.Restart returns ErrRestart.
func RunSteps(ctx context.Context, steps []change.Step, do func(context.Context, change.Step) error) error {
	for _, step := range steps {
		if step == change.Restart {
			return ErrRestart
		}
		if err := do(ctx, step); err != nil {
			return err
		}
	}
	return nil
}
