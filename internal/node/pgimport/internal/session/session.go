// Package session holds the connections that the steps of an import share, and their time limits.
package session

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// Session is what every step works with. It lasts for one attempt at one phase, and its fields do not change.
type Session struct {
	Member *connect.Member
	Store  *state.Store
	Source *connect.Source // nil if no import is active
	Log    *slog.Logger

	SetStep   func(step string) // shows in the status what the import is doing
	Recovered func()            // clears the previous session's error from the status
}

// Within refuses if work does not finish in time.
func Within(ctx context.Context, limit time.Duration, what string, work func(context.Context) error) error {
	limited, cancel := context.WithTimeoutCause(ctx, limit, ErrTimeLimit)
	defer cancel()
	err := work(limited)
	if err != nil && TimedOut(limited) {
		return report.Refuse("%s took longer than %s: see `holdfast import status`", what, limit)
	}
	return err
}

var ErrTimeLimit = errors.New("the time limit has passed")

// TimedOut reports whether the limit came before any other end of ctx. It closes the connection
// that the work was using, which can end the whole session a moment later.
func TimedOut(limited context.Context) bool { return errors.Is(context.Cause(limited), ErrTimeLimit) }
