package pagecheck

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestOnlyACertainFindingIsProven(t *testing.T) {
	for problem, want := range map[api.PageProblem]bool{api.PageChecksum: true, api.PageOutvoted: true, api.PageDisputed: false, api.PageCatalog: false} {
		s := &Service{saved: savedState{Case: 1, Findings: []api.PageFinding{{Relation: "t", Problem: problem}}}}
		if got := s.Pages().Proven; got != want {
			t.Errorf("%s: Proven is %t", problem, got)
		}
	}
}

// The automatic rebuild can begin between a person's look at the status and their repair.
func TestRepairDuringARebuildHasNothingToDo(t *testing.T) {
	s := &Service{Options: Options{State: func() State { return State{Rebuilding: true} }}}
	if got, err := s.repair(t.Context(), Cursor{}); err != nil || got != (Repair{Rebuilding: true}) {
		t.Errorf("got %+v, %v", got, err)
	}
}
