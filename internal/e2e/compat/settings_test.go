package compat

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestSettingsOnReleasedCluster upgrades each node by a reboot. Until the last one, the
// commands that need every member refuse.
func TestSettingsOnReleasedCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	current := testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.First)})
	load, a := c.StartLoad(), c.Node("a")
	commands := [][]string{{"config", "set", "max_connections=110"}, {"restart", "--rolling"}}
	for _, n := range c.Nodes {
		n.Binary = current
		for _, args := range commands {
			if r := a.Run(args...); r.Code != 4 || !strings.Contains(r.Stderr, "too old") {
				t.Errorf("%v before the upgrade of %s: %s", args, n.Name, r)
			}
		}
		n.MustRun("node", "stop")
		n.Kill()
		n.Start()
		c.AwaitHealthy()
	}
	for _, args := range commands {
		a.MustRun(args...)
	}
	load.Verify()
	for _, n := range c.Nodes {
		if got := n.Exec("postgres", "SHOW max_connections") + " " + n.Exec("postgres", "SHOW wal_segment_size"); got != "110 4MB" {
			t.Errorf("max_connections and wal_segment_size on %s: %s", n.Name, got)
		}
	}
}

// TestUndoSettingStoredByRelease has a release store a setting that no member can start with. After a
// power cut, the upgrade of one agent is enough to remove it.
func TestUndoSettingStoredByRelease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.Second)})
	load, upgraded := c.StartLoad(), c.Standbys()[0]
	upgraded.MustRun("config", "set", "max_wal_size=16")
	for _, n := range c.Nodes {
		n.Kill()
	}
	upgraded.Binary = testbin.Build(t)
	for _, n := range c.Nodes {
		n.Start()
	}
	c.Await("failed starts and an election", func(s api.Status) bool {
		return s.Epoch > 1 && !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.InS && !strings.Contains(m.Alarms["start-failed"], "max_wal_size") })
	})
	upgraded.MustRun("config", "unset", "max_wal_size")
	c.AwaitHealthy()
	load.Verify()
}
