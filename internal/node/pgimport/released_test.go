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

// The states are those of an aborted import and of a complete one, in order.
func TestReleasedStates(t *testing.T) {
	released.EachWith(t, "import", func(t *testing.T, r released.Release) {
		var phases []Phase
		for _, document := range r.Lines(t, "import/states.jsonl") {
			released.Decode[state](t, document)
			s, err := decodeState(document)
			phases = append(phases, s.Phase)
			if err != nil || s.Cluster != "test" || s.Database != "shop" || s.Identity == "" || s.Phase.Active() != (s.Source.Password != "") {
				t.Errorf("cannot resume from %s: %v", document, err)
			}
			if s.name() != "holdfast_import_"+s.ID || s.ID == "" {
				t.Errorf("the slot of import %q is now %s", s.ID, s.name())
			}
			if closed := s.Phase == PhaseCutover || s.Phase.Opened(); closed && (s.Fence == nil || s.Fence.ConnectionLimit != -1 || !s.Subscribed || s.PlacedOID == 0) {
				t.Errorf("cannot reopen the source from %s", document)
			}
		}
		want := []Phase{PhaseAborting, PhaseAborted, PhaseCopying, PhaseStreaming, PhaseCutover, PhaseCleanup, PhaseDone}
		if phases = slices.Compact(phases); !slices.Equal(phases, want) {
			t.Errorf("phases %v, want %v", phases, want)
		}
	})
}
