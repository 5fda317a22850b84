package compat

import (
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestMembershipWhileUpgrading replaces a member of a released cluster that dies before its upgrade.
func TestMembershipWhileUpgrading(t *testing.T) {
	testenv.SkipUnlessLong(t)
	current := testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.First)})
	c.AddNode("d").Binary = current
	load := c.StartLoad()
	upgraded, old := c.Standbys(), c.Primary()
	for _, n := range upgraded {
		n.StopAgent()
		n.Binary = current
		n.Start()
		c.AwaitHealthy()
	}
	n, reason := upgraded[0], old.Name+" (older version)"
	if r := n.Run("cluster", "leave", n.Name, "--yes"); r.Code != 4 || !strings.Contains(r.Stderr, reason) {
		t.Errorf("leave with mixed versions: %s", r)
	}
	d := c.StartJoin("d")
	code := d.AwaitExit()
	if log, _ := os.ReadFile(d.LogFile()); code != 4 || !strings.Contains(string(log), reason) {
		t.Errorf("join with mixed versions: exit code %d\n%s", code, log)
	}
	n.MustRun("cluster", "set", "--mode", "required")
	n.MustRun("cluster", "stop")
	n.MustRun("cluster", "start")
	c.AwaitHealthy()

	old.Kill()
	load.AwaitWrites()
	n.MustRun("cluster", "leave", old.Name, "--yes")
	d.Start()
	c.AwaitMembers(upgraded[0].Name, upgraded[1].Name, "d")
	load.Verify()
}
