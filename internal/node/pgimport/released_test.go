//go:build linux

package pgimport

import (
	"reflect"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedFields(t *testing.T) {
	var s released.Schema
	s.Add("state", reflect.TypeFor[state]())
	lines := slices.Concat(s.Fields,
		released.Values("phase", PhaseNone, PhaseCopying, PhaseStreaming, PhaseCopied, PhaseCutover, PhaseCleanup, PhaseDone, PhaseAborting, PhaseAborted, PhaseFailed),
		released.Values("op", OpCheck, OpStart, OpStatus, OpProgress, OpVerify, OpSwitch, OpCancel, OpAbort, OpProbe),
		released.Values("failure", Failed, Refused, Mismatched))
	released.Keeps(t, "fields/import.txt", lines)
}
