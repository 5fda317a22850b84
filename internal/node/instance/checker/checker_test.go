package checker

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
)

func TestAnnotate(t *testing.T) {
	checked, restarted := &postmaster.Server{}, &postmaster.Server{}
	ck := &Checker{last: checkResult{of: checked, replay: "replay is paused", restart: cluster.RestartRequired}}
	ck.ReportDependencies("an extension is missing", true)
	for _, c := range []struct {
		name    string
		server  *postmaster.Server
		primary bool
		problem string
		restart cluster.RestartNeed
	}{
		{"the standby that was checked", checked, false, "replay is paused", cluster.RestartRequired},
		{"a later server", restarted, false, "an extension is missing", cluster.RestartNone},
		{"the same server after a promotion", checked, true, "", cluster.RestartNone},
	} {
		v := cluster.Postgres{Primary: c.primary}
		ck.Annotate(&v, c.server)
		if v.Incompatible == c.primary {
			t.Errorf("%s: Incompatible is %t", c.name, v.Incompatible)
		}
		if v.Problem != c.problem || v.NeedsRestart != c.restart {
			t.Errorf("%s has the problem %q and restart need %d, want %q and %d", c.name, v.Problem, v.NeedsRestart, c.problem, c.restart)
		}
	}
}
