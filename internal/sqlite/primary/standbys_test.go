package primary

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func TestSteadyPrimaryRereadsAReportThatIsNotReady(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*replica.Report)
		want   bool
	}{
		"ready":            {func(*replica.Report) {}, true},
		"follows by hand":  {func(r *replica.Report) { r.Automatic, r.Blocker = false, "it runs follow" }, true},
		"was restoring":    {func(r *replica.Report) { r.Blocker = "it is restoring its file" }, false},
		"was an epoch old": {func(r *replica.Report) { r.Epoch = 1 }, false},
	} {
		report := replica.Report{Node: "b", Role: replica.RoleStandby, Automatic: true, Position: replica.Position{Epoch: 2}}
		c.change(&report)
		var w hostWatch
		w.record([]replica.Report{report}, time.Now())
		if w.fitsSteadiness(2) != c.want {
			t.Errorf("%s: got %v", name, !c.want)
		}
	}
}
