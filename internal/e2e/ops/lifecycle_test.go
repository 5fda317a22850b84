package ops

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestClusterLifecycle grows, reconfigures, moves and shrinks a cluster under write load.
// No acknowledged write may be lost. The longest pause of each step is logged, not asserted.
func TestClusterLifecycle(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	for _, name := range "bcdefghij" {
		c.AddNode(string(name))
	}
	load, members := c.StartLoad(), []string{"a"}
	run := func(args ...string) { c.Node(members[len(members)-1]).MustRun(args...) }
	join := func(names ...string) {
		for _, name := range names {
			c.StartJoin(name)
		}
		members = append(members, names...)
		c.AwaitMembers(members...)
	}
	leave := func(names ...string) {
		for _, name := range names {
			members = slices.DeleteFunc(members, func(m string) bool { return m == name })
			run("cluster", "leave", name, "--yes")
			expectAgentRefusal(t, c.Node(name), "was removed")
			wipeHost(t, c.Node(name))
		}
	}
	step := func(name string, do func()) {
		start, from := time.Now(), c.Primary().Name
		do()
		s := c.AwaitMembers(members...)
		load.AwaitWrites()
		t.Logf("%-24s longest gap %4d ms, took %2.0f s, primary %s -> %s, epoch %d",
			name, load.Acks().LongestGap(start).Milliseconds(), time.Since(start).Seconds(), from, s.Primary, s.Epoch)
	}

	step("grow to 3", func() { join("b", "c") })
	step("grow to 5", func() { join("d", "e") })
	step("require 2 standbys", func() { run("cluster", "set", "--k", "2", "--mode", "required") })
	step("change settings", func() { run("config", "set", "work_mem=9MB", "max_connections=120") })
	step("rolling restart", func() { run("restart", "--rolling") })
	step("renew certificates", func() { run("cert", "renew", c.InitDir) })
	for _, pair := range [][2]string{{"a", "f"}, {"b", "g"}, {"c", "h"}, {"d", "i"}, {"e", "j"}} {
		step("replace "+pair[0]+" with "+pair[1], func() { join(pair[1]); leave(pair[0]) })
	}
	step("prefer 1 standby", func() { run("cluster", "set", "--k", "1", "--mode", "preferred") })
	step("shrink to 3", func() { leave("f", "g") })
	step("shrink to 1", func() { leave("h", "i") })

	load.Verify()
	if got := c.Node("j").Exec("postgres", "SELECT current_setting('work_mem') || ' ' || current_setting('max_connections')"); got != "9MB 120" {
		t.Errorf("the last host has the settings %s, want 9MB 120", got)
	}
	for _, name := range "abcdefghi" {
		awaitNoSlotOf(c, string(name), c.Node("j"))
	}
}
