package state

import (
	"os"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

var phases = []Phase{PhaseNone, PhaseCopying, PhaseStreaming, PhaseCopied, PhaseCutover, PhaseCleanup, PhaseDone, PhaseAborting, PhaseAborted, PhaseFailed}

// The phases copying and aborting drop the target.
func TestNothingLeadsToDroppingAnOpenedDatabase(t *testing.T) {
	for _, phase := range phases {
		for _, force := range []bool{false, true} {
			aborted, _ := State{Phase: phase}.AfterAbort(force)
			restarted := State{Phase: phase}
			restarted.Restart("test")
			if phase.Opened() && (aborted.Phase != phase || restarted.Phase != phase) || phase == PhaseCutover && restarted.Phase != phase {
				t.Errorf("%s becomes %s by an abort and %s by starting over", phase, aborted.Phase, restarted.Phase)
			}
		}
	}
}

func TestStoredState(t *testing.T) {
	document, err := os.ReadFile("testdata/state-1.json")
	if err != nil {
		t.Fatal(err)
	}
	st, err := decodeState(document)
	if err != nil || st.Name() != "holdfast_import_abcd2345" || st.Source.Password != "test-only" || st.Fence.ConnectionLimit != 90 ||
		st.Phase != PhaseCutover || st.PlacedOID != 16400 || !st.Subscribed || st.Baseline["view v"].Target != 3 {
		t.Errorf("got %+v, %v", st, err)
	}
	if _, err := decodeState([]byte(`{"version": 2}`)); err == nil {
		t.Error("a newer format was accepted")
	}
}

// The states are those of an aborted import and of a complete one, in order.
func TestReleasedStates(t *testing.T) {
	released.EachWith(t, "import", func(t *testing.T, r released.Release) {
		var phases []Phase
		for _, document := range r.Lines(t, "import/states.jsonl") {
			released.Decode[State](t, document)
			s, err := decodeState(document)
			phases = append(phases, s.Phase)
			hasPassword := s.Source.Password != ""
			if !r.Before(released.V1_1) {
				hasPassword = s.Sealed != nil && s.Sealed.Key != "" && len(s.Sealed.Data) > 0
			}
			if err != nil || s.Cluster != "test" || s.Database != "shop" || s.Identity == "" || s.Phase.Active() != hasPassword {
				t.Errorf("cannot resume from %s: %v", document, err)
			}
			if s.Name() != "holdfast_import_"+s.ID || s.ID == "" {
				t.Errorf("the slot of import %q is now %s", s.ID, s.Name())
			}
			if closed := s.Phase == PhaseCutover || s.Phase.Opened(); closed && (s.Fence == nil || s.Fence.ConnectionLimit != -1 || !s.Subscribed || s.PlacedOID == 0) {
				t.Errorf("cannot reopen the source from %s", document)
			}
		}
		want := []Phase{PhaseAborting, PhaseAborted, PhaseCopying, PhaseStreaming, PhaseCutover, PhaseCleanup, PhaseDone}
		phases = slices.Compact(phases)
		if !slices.Equal(phases, want) {
			t.Errorf("phases %v, want %v", phases, want)
		}
	})
}
