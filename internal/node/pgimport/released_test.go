//go:build linux

package pgimport

import (
	"reflect"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("state", reflect.TypeFor[state.State]())
	lines := slices.Concat(s.Fields,
		released.Values("phase", state.PhaseNone, state.PhaseCopying, state.PhaseStreaming, state.PhaseCopied, state.PhaseCutover,
			state.PhaseCleanup, state.PhaseDone, state.PhaseAborting, state.PhaseAborted, state.PhaseFailed),
		released.Values("op", OpCheck, OpStart, OpStatus, OpProgress, OpVerify, OpSwitch, OpCancel, OpAbort, OpProbe),
		released.Values("failure", report.Failed, report.Refused, report.Mismatched))
	released.Keeps(t, "fields/import.txt", lines)
}
