package compat

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// During an upgrade, each release continues, verifies, prunes and copies the other's backups.
func TestBackupsOfTwoReleases(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachRolling(t, func(t *testing.T, from released.Release) {
		old, current := buildReleased(t, from), testbin.Build(t)
		c := clustertest.Start(t, clustertest.Options{Binary: old, Nodes: []string{"a", "b", "w,witness"}, InitFlags: []string{"--archive", t.TempDir(), "--profile", "patient"}})
		c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 })
		earlier, upgraded := c.Primary(), c.Standbys()[0]
		earlier.Exec("postgres", "CREATE TABLE public.t AS SELECT generate_series(1, 20000) n")
		backUp := func(incremental, fromWAL bool, flags ...string) {
			t.Helper()
			c.Primary().Exec("postgres", "UPDATE public.t SET n = n + 1 WHERE n % 1000 = 0")
			c.Primary().MustRun(append([]string{"backup", "create"}, flags...)...)
			var list struct{ Backups []archive.Backup } // an earlier primary drops the fields that it does not know
			must(t, json.Unmarshal([]byte(upgraded.MustRun("backup", "list", "--json")), &list))
			if b := list.Backups[len(list.Backups)-1]; b.Incremental() != incremental || b.FromWAL != fromWAL {
				t.Fatalf("backup %+v", b)
			}
		}
		verify := func() {
			t.Helper()
			for _, n := range []*clustertest.Node{earlier, upgraded} {
				if out := n.MustRun("backup", "verify", "--scratch", n.Dir()); !strings.Contains(out, "pg_verifybackup") {
					t.Fatal(out)
				}
			}
		}

		follows := countFollows(t, upgraded)
		upgradeAgent(t, upgraded)
		upgraded.Binary = current
		// Status is healthy sooner if this agent led Raft. A backup that it starts then is cancelled, and the primary takes it.
		c.Await("the new agent to follow", func(api.Status) bool { return countFollows(t, upgraded) > follows })
		c.AwaitHealthy()
		backUp(true, true, "--incremental") // on a parent of the earlier release
		backUp(true, true, "--incremental")
		verify()
		backUp(false, false)
		backUp(true, true, "--incremental")
		earlier.MustRun("backup", "prune", "--keep", "1")
		earlier.MustRun("backup", "copy", "--to", "file://"+t.TempDir()+"/"+clustertest.Name)

		switchover(c, upgraded)
		c.AwaitHealthy()
		backUp(true, true, "--incremental") // by the earlier release
		verify()
		former := earlier.Incarnation()
		upgraded.MustRun("reinit", earlier.Name)
		earlier.AwaitRebuild(former)
		c.AwaitHealthy()
	})
}

// countFollows returns how often a member's agents have begun to follow a primary.
func countFollows(t *testing.T, n *clustertest.Node) int {
	log, err := os.ReadFile(n.LogFile())
	must(t, err)
	return strings.Count(string(log), `msg="follow `)
}
