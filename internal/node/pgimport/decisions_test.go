//go:build linux

package pgimport

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

var phases = []state.Phase{state.PhaseNone, state.PhaseCopying, state.PhaseStreaming, state.PhaseCopied, state.PhaseCutover,
	state.PhaseCleanup, state.PhaseDone, state.PhaseAborting, state.PhaseAborted, state.PhaseFailed}

func TestReadyNeedsEverything(t *testing.T) {
	healthy := func() (state.State, activity) {
		return state.State{Phase: state.PhaseStreaming}, activity{relay: &relay.Status{Streaming: true}, observed: &follow.Observation{CaughtUp: true}}
	}
	for _, phase := range phases {
		st, a := healthy()
		st.Phase = phase
		if describe(st, a).Ready != (phase == state.PhaseStreaming) {
			t.Errorf("readiness in phase %s is wrong", phase)
		}
	}
	for name, spoil := range map[string]func(*state.State, *activity){
		"session error":  func(_ *state.State, a *activity) { a.err = errors.New("x") },
		"source error":   func(_ *state.State, a *activity) { a.observed.Err = errors.New("x") },
		"apply error":    func(_ *state.State, a *activity) { a.relay.Failure = &follow.ApplyError{Text: "x"} },
		"not streaming":  func(_ *state.State, a *activity) { a.relay.Streaming = false },
		"no relay":       func(_ *state.State, a *activity) { a.relay = nil },
		"no observation": func(_ *state.State, a *activity) { a.observed = nil },
		"lag":            func(_ *state.State, a *activity) { a.observed.CaughtUp = false },
		"blocker":        func(_ *state.State, a *activity) { a.observed.Blockers = []string{"x"} },
		"mismatch":       func(st *state.State, _ *activity) { st.Mismatch = []string{"x"} },
	} {
		st, a := healthy()
		spoil(&st, &a)
		if describe(st, a).Ready || len(describe(st, a).Blockers) == 0 {
			t.Errorf("%s: %+v", name, describe(st, a))
		}
	}
}

func TestTimeLimitOutlastsTheSession(t *testing.T) {
	for want, limit := range map[report.FailureKind]time.Duration{report.Refused: 0, report.Failed: time.Hour} {
		sessionCtx, end := context.WithCancelCause(t.Context())
		err := session.Within(sessionCtx, limit, "a commit", func(ctx context.Context) error {
			end(state.ErrStore)
			return ctx.Err()
		})
		if got := report.FailureOf(orInterrupted(sessionCtx, err)); got.Kind != want {
			t.Errorf("with a limit of %s: %+v", limit, got)
		}
	}
}
