package process

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// ErrRestart restarts the agent within the same operating system process, because its disk has changed.
var ErrRestart = errors.New("reinitialize the agent")

// RunSteps executes a list from package change, up to the first error. change.Restart is errAgain.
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

// ErrRefused marks a start that a safety check refused: nothing was touched.
var ErrRefused = errors.New("refused")

// Refusal wraps a non-nil error in ErrRefused.
func Refusal(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrRefused, err)
}

// ErrRemoved ends the agent of a node that is no longer a member.
var ErrRemoved = errors.New("removed from the cluster")

// ErrRemovedEarlier is errRemoved at a later start.
var ErrRemovedEarlier = fmt.Errorf("%w earlier", ErrRemoved)

// ErrConfig marks a configuration that was not taken: all goes on as before.
var ErrConfig = errors.New("configuration rejected")
