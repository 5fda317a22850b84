package compat

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestUndoSettingStoredByRelease has a release store a setting that no member can start with. After a
// power cut, today's agents can remove it.
func TestUndoSettingStoredByRelease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.Second)})
	load, upgraded := c.StartLoad(), c.Standbys()[0]
	upgraded.MustRun("config", "set", "max_wal_size=16")
	rebootUpgraded(t, c)
	c.Await("failed starts and an election", func(s api.Status) bool {
		return s.Epoch > 1 && !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.InS && !strings.Contains(m.Alarms["start-failed"], "max_wal_size") })
	})
	upgraded.MustRun("config", "unset", "max_wal_size")
	c.AwaitHealthy()
	load.Verify()
}
