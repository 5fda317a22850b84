package ops

import (
	"errors"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A standby starts once without its disk mounted, and then gets its former directories back.
func TestLateMount(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, tc := range map[string]struct {
		mounts  int
		restart []string // so that they remember nothing of its voter
	}{"data": {1, nil}, "data and state": {2, nil}, "with the other agents restarting": {2, []string{"a", "c"}}} {
		t.Run(name, func(t *testing.T) {
			c := clustertest.Start(t, clustertest.Options{})
			b := c.Node("b")
			former, load := b.Incarnation(), c.StartLoad()
			for _, swap := range []func(dir string) error{
				func(dir string) error { return os.Rename(dir, dir+"-unmounted") },
				func(dir string) error { return errors.Join(os.RemoveAll(dir), os.Rename(dir+"-unmounted", dir)) },
			} {
				b.MustRun("node", "stop")
				b.AwaitExit()
				for _, dir := range []string{b.DataDir(), b.StateDir()}[:tc.mounts] {
					if err := swap(dir); err != nil {
						t.Fatal(err)
					}
				}
				for _, other := range tc.restart {
					c.Node(other).StopAgent()
					c.Node(other).Start()
				}
				b.Start()
				if tc.mounts == 1 { // the state directory names another data directory
					b.AwaitRebuild(former)
				}
				c.AwaitHealthy()
				load.AwaitWrites()
				acks := load.Acks()
				c.Eventually("every row on the standby", func() error {
					ids, err := b.Query(clustertest.AppUser, "SELECT id FROM public.ledger")
					if err != nil {
						return err
					}
					return acks.Check(ids)
				})
			}
			primary := c.Primary()
			primary.Kill()
			c.Await("a failover", func(s api.Status) bool { return s.Open && s.Primary != primary.Name })
			load.Verify()
		})
	}
}
