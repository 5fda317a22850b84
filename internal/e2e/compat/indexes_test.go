package compat

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestIndexesBesideAReleasedAgent has a standby of 1.1, which may scan an index and keeps no counters.
func TestIndexesBesideAReleasedAgent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}, Binary: buildReleased(t, released.V1_1), InitFlags: []string{"--profile", "patient"}})
	upgraded, old := c.Standbys()[0], c.Primary()
	old.Exec(clustertest.AppUser, "CREATE TABLE public.t (a int PRIMARY KEY, b int); CREATE INDEX twin ON public.t (a); CREATE INDEX idle ON public.t (b)")
	follows := countFollows(t, upgraded)
	upgradeAgent(t, upgraded)
	c.Await("the new agent to follow", func(api.Status) bool { return countFollows(t, upgraded) > follows })
	c.AwaitHealthy()
	if r := upgraded.Run("indexes"); r.Code != 2 || !strings.Contains(r.Stderr, "too old") {
		t.Errorf("with a primary of 1.1: %s", r)
	}
	upgraded.MustRun("switchover", upgraded.Name)
	c.AwaitHealthy()
	out := strings.Join(strings.Fields(upgraded.MustRun("indexes")), " ")
	if !strings.Contains(out, "redundant: public.twin") || strings.Contains(out, "public.idle") || !strings.Contains(out, "without the counters of "+old.Name) {
		t.Errorf("with a standby of 1.1: %s", out)
	}
}
