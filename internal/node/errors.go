package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// errAgain restarts the agent within the same operating system process, because its disk has changed.
var errAgain = errors.New("reinitialize the agent")

// runSteps executes a list from package change, up to the first error. change.Restart is errAgain.
func runSteps(ctx context.Context, steps []change.Step, do func(context.Context, change.Step) error) error {
	for _, step := range steps {
		if step == change.Restart {
			return errAgain
		}
		if err := do(ctx, step); err != nil {
			return err
		}
	}
	return nil
}

// ErrRefused marks a start that a safety check refused: nothing was touched.
var ErrRefused = errors.New("refused")

// refusal wraps a non-nil error in ErrRefused.
func refusal(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrRefused, err)
}

// errRemoved ends the agent of a node that is no longer a member.
var errRemoved = errors.New("removed from the cluster")

// errRemovedEarlier is errRemoved at a later start.
var errRemovedEarlier = fmt.Errorf("%w earlier", errRemoved)

// errConfig marks a configuration that was not taken: all goes on as before.
var errConfig = errors.New("configuration rejected")
