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
