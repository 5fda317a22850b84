package lifecycle

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// grow adds b and c to a cluster of a, and commits rows.
func grow(c *clustertest.Cluster) {
	for _, name := range []string{"b", "c"} {
		c.AddNode(name)
		c.StartJoin(name)
	}
	c.AwaitMembers("a", "b", "c")
	insert(c)
}

// expectYield starts the others beside a founder that accepts writes.
func expectYield(t *testing.T, c *clustertest.Cluster) {
	t.Helper()
	a := c.Node("a")
	c.Primary().Exec("postgres", "CREATE TABLE rival AS SELECT 'only on the founder'")
	c.Node("b").Start()
	c.Node("c").Start()
	c.AwaitMembers("a", "b", "c")
	expectRows(t, c.Primary(), "100")
	s := c.Await("the alarm", func(s api.Status) bool { return member(s, "a").Alarms["data-set-aside"] != "" })
	aside, _ := filepath.Glob(a.DataDir() + ".set-aside-*")
	if len(aside) != 1 || !strings.Contains(member(s, "a").Alarms["data-set-aside"], aside[0]) {
		t.Fatalf("set aside: %v; alarms: %v", aside, member(s, "a").Alarms)
	}
	if out, err := exec.Command("grep", "-rl", "only on the founder", aside[0]).CombinedOutput(); err != nil {
		t.Errorf("the founder's row is not in %s: %v %s", aside[0], err, out)
	}
}

func TestBlankFounderYields(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Node("a")
	grow(c)
	killAll(c)
	wipe(t, a)
	a.Start()
	awaitLog(c, a, "not creating a new cluster")

	// A reinstalled host cannot know.
	a.Kill()
	must(t, os.Remove(filepath.Join(a.EtcDir(), "bootstrapped.json")))
	a.Start()
	expectYield(t, c)
}

func TestBlankFounderWaitsForTheOthers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	archive := testenv.Memory(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--archive", "file://" + archive}})
	a := c.Node("a")
	grow(c)
	c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups > 0 })
	killAll(c)
	wipe(t, a)
	must(t, os.Remove(filepath.Join(a.EtcDir(), "bootstrapped.json")))
	a.Start()
	awaitLog(c, a, "holds this cluster's backups")
	c.Node("b").Start()
	c.Node("c").Start()
	s := c.AwaitMembers("a", "b", "c")
	expectRows(t, c.Primary(), "100")
	if alarm := member(s, "a").Alarms["data-set-aside"]; alarm != "" {
		t.Errorf("a bootstrapped: %s", alarm)
	}
}

// staleFounder grows a cluster, stops it, and starts the founder from an image of the time when it was alone.
func staleFounder(t *testing.T) *clustertest.Cluster {
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Node("a")
	a.Kill()
	for _, dir := range []string{a.StateDir(), a.DataDir()} {
		must(t, exec.Command("cp", "-a", dir, dir+"-image").Run())
	}
	a.Start()
	grow(c)
	killAll(c)
	wipe(t, a)
	must(t, errors.Join(os.Rename(a.StateDir()+"-image", a.StateDir()), os.Rename(a.DataDir()+"-image", a.DataDir())))
	a.Start()
	return c
}

func TestStaleFounderYields(t *testing.T) {
	testenv.SkipUnlessLong(t)
	expectYield(t, staleFounder(t))
}

func TestStaleFounderYieldsAfterAJoin(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := staleFounder(t)
	d := c.AddNode("d")
	c.StartJoin("d")
	c.AwaitMembers("a", "d")
	expectYield(t, c)
	d.AwaitExit()
	if _, err := os.Stat(filepath.Join(d.DataDir(), "PG_VERSION")); err != nil {
		t.Errorf("d did not keep its data: %v", err)
	}
}

func TestBootstrapResumesAtEveryStep(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, pattern := range []string{"state/promise", "state/register/raft.db", "pg/*/base", "pg/PG_VERSION", "state/incarnation"} {
		t.Run(pattern, func(t *testing.T) {
			c := clustertest.New(t, clustertest.Options{Nodes: []string{"a"}})
			a := c.Node("a")
			a.Start()
			for deadline := time.Now().Add(clustertest.Timeout); ; time.Sleep(time.Millisecond) {
				if found, _ := filepath.Glob(filepath.Join(a.Dir(), pattern)); len(found) > 0 {
					break
				} else if time.Now().After(deadline) {
					t.Fatal("the bootstrap did not get there")
				}
			}
			a.Kill()
			a.Start()
			insert(c)
			expectRows(t, a, "100")
		})
	}
}

func TestFromArchiveMustAgreeWithTheDisk(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Node("a")
	insert(c)
	from := fmt.Sprintf("from_archive: {url: 'file://%s/other'}\n", c.Dir)
	a.EditConfig(func(s string) string { return s + from })
	if r := a.Run("config", "reload"); r.Code == 0 || !strings.Contains(r.Stderr, "was not restored from there") {
		t.Errorf("reload: %s", r)
	}
	a.Kill()
	a.Start()
	if code := a.AwaitExit(); code != 4 {
		t.Errorf("the agent exited with code %d", code)
	}
	awaitLog(c, a, "was not restored from there")
	a.EditConfig(strings.NewReplacer(from, "").Replace)
	a.Start()
	expectRows(t, c.Primary(), "100")
}
