package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Members of two releases compare every page.
func TestPageCheckWithReleasedAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}, Binary: buildReleased(t, released.V1_1), InitFlags: []string{"--profile", "patient"}})
	primary, standby := c.Primary(), c.Standbys()[0]
	follows := countFollows(t, standby)
	upgradeAgent(t, standby)
	// Status may be healthy before the new agent serves its pages.
	c.Await("the new agent to follow", func(api.Status) bool { return countFollows(t, standby) > follows })
	c.AwaitHealthy()
	file := primary.Exec(clustertest.AppUser, "CREATE TABLE public.t AS SELECT generate_series(1, 1000)", "SELECT pg_relation_filepath('public.t')")

	var members map[string]api.PageStatus
	must(t, json.Unmarshal([]byte(standby.MustRun("pages", "check", "--rate", "1GB", "--json")), &members))
	for _, n := range []*clustertest.Node{primary, standby} {
		if st := members[n.Name]; st.Checks == 0 || len(st.Last.NotCompared) > 0 {
			t.Errorf("%s: %+v", n.Name, st)
		}
	}

	must(t, os.Truncate(filepath.Join(standby.DataDir(), file), 8192)) // only the primary's copy reveals it
	if r := standby.Run("pages", "check", standby.Name, "--rate", "1GB"); r.Code != 3 {
		t.Errorf("a truncated file: %s", r)
	}
}
