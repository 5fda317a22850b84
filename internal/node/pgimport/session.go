//go:build linux

package pgimport

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// session is what every step works with. It lasts for one attempt at one phase, and its fields do not change.
type session struct {
	host   *member
	store  *store
	source *source // nil if no import is active
	log    *slog.Logger

	setStep   func(step string) // shows in the status what the import is doing
	recovered func()            // clears the previous session's error from the status
}

// within refuses if work does not finish in time.
func within(ctx context.Context, limit time.Duration, what string, work func(context.Context) error) error {
	limited, cancel := context.WithTimeoutCause(ctx, limit, errTimeLimit)
	defer cancel()
	err := work(limited)
	if err != nil && timedOut(limited) {
		return refuse("%s took longer than %s: see `holdfast import status`", what, limit)
	}
	return err
}

var errTimeLimit = errors.New("the time limit has passed")

// timedOut reports whether the limit came before any other end of ctx. It closes the connection
// that the work was using, which can end the whole session a moment later.
func timedOut(limited context.Context) bool { return errors.Is(context.Cause(limited), errTimeLimit) }
