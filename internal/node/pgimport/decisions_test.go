//go:build linux

package pgimport

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
)

var phases = []Phase{PhaseNone, PhaseCopying, PhaseStreaming, PhaseCopied, PhaseCutover, PhaseCleanup, PhaseDone, PhaseAborting, PhaseAborted, PhaseFailed}

func TestReadyNeedsEverything(t *testing.T) {
	healthy := func() (state, activity) {
		return state{Phase: PhaseStreaming}, activity{relay: &relay.Status{Streaming: true}, observed: &observation{caughtUp: true}}
	}
	for _, phase := range phases {
		st, a := healthy()
		if st.Phase = phase; describe(st, a).Ready != (phase == PhaseStreaming) {
			t.Errorf("readiness in phase %s is wrong", phase)
		}
	}
	for name, spoil := range map[string]func(*state, *activity){
		"session error":  func(_ *state, a *activity) { a.err = errors.New("x") },
		"source error":   func(_ *state, a *activity) { a.observed.err = errors.New("x") },
		"apply error":    func(_ *state, a *activity) { a.relay.Failure = &applyError{"x"} },
		"not streaming":  func(_ *state, a *activity) { a.relay.Streaming = false },
		"no relay":       func(_ *state, a *activity) { a.relay = nil },
		"no observation": func(_ *state, a *activity) { a.observed = nil },
		"lag":            func(_ *state, a *activity) { a.observed.caughtUp = false },
		"blocker":        func(_ *state, a *activity) { a.observed.blockers = []string{"x"} },
		"mismatch":       func(st *state, _ *activity) { st.Mismatch = []string{"x"} },
	} {
		st, a := healthy()
		if spoil(&st, &a); describe(st, a).Ready || len(describe(st, a).Blockers) == 0 {
			t.Errorf("%s: %+v", name, describe(st, a))
		}
	}
}

func TestTimeLimitOutlastsTheSession(t *testing.T) {
	for want, limit := range map[FailureKind]time.Duration{Refused: 0, Failed: time.Hour} {
		session, end := context.WithCancelCause(t.Context())
		err := within(session, limit, "a commit", func(ctx context.Context) error {
			end(errStore)
			return ctx.Err()
		})
		if got := failureOf(orInterrupted(session, err)); got.Kind != want {
			t.Errorf("with a limit of %s: %+v", limit, got)
		}
	}
}
