package backup

import (
	"errors"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Only the standbys have the last commits then. The advice of `cluster stop` gets them into the archive.
func TestPrimaryIsLostDuringAStop(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, lost := range []string{"disk", "host"} {
		t.Run(lost, func(t *testing.T) {
			c := newShare(t, clustertest.Options{})
			primary, standby := c.Primary(), c.Standbys()[0]
			c.awaitNoAlarm()
			c.must(os.Rename(c.dir, c.dir+".away"))
			c.load.AwaitWrites()
			c.wantText(standby.Run("cluster", "stop").String(), "exit code 2", "are not archived")
			primary.Kill()
			c.must(os.Rename(c.dir+".away", c.dir))
			want := []string{"exit code 2", "every member's disk", "run `holdfast cluster start`"}
			if lost == "disk" {
				c.must(errors.Join(os.RemoveAll(primary.StateDir()), os.RemoveAll(primary.DataDir())))
				primary.Start()
				want = append(want, "the primary has no data directory")
			}
			c.Await("a majority", func(s api.Status) bool { return s.Majority() })
			c.wantText(standby.Run("cluster", "stop").String(), want...)

			standby.MustRun("cluster", "start")
			standby.MustRun("cluster", "stop")
			c.must(c.restoreElsewhere([]string{"--from", c.path("")}, hasWrites(c.load.Acks())))
		})
	}
}
