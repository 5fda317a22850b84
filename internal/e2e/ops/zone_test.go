package ops

import (
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func awaitZones(c *clustertest.Cluster, state api.CrossZone, synchronous string) api.Status {
	return c.Await("zones "+string(state)+" with "+synchronous, func(s api.Status) bool {
		return s.Open && s.CrossZone == state && strings.Join(s.S, "") == synchronous
	})
}

func TestTwoZones(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.New(t, clustertest.Options{Nodes: []string{"a,zone=x", "b,zone=x", "c,zone=y"}, InitFlags: []string{"--cross-zone=false"}})
	for _, n := range c.Nodes {
		n.EditConfig(func(s string) string { return s + "\ntiming:\n  degrade: 2s\n" })
	}
	c.Bootstrap()
	a, remote, load := c.Node("a"), c.Node("c"), c.StartLoad()
	awaitZones(c, "", "bc")
	a.MustRun("cluster", "set", "--cross-zone", "--mode", "required")
	awaitZones(c, api.CrossZoneActive, "c")
	t.Log(a.MustRun("status"))
	expectRefusal(t, a, "one zone", "cluster", "leave", "c", "--yes")
	a.MustRun("cluster", "set", "--k", "2")
	awaitZones(c, api.CrossZoneActive, "bc")
	a.MustRun("cluster", "set", "--k", "1")
	awaitZones(c, api.CrossZoneActive, "c")

	remote.Kill()
	awaitZones(c, api.CrossZoneWaiting, "c")
	acked := len(load.Acks())
	a.Exec("postgres", "SELECT pg_sleep(4)")
	if n := len(load.Acks()) - acked; n > 0 {
		t.Errorf("mode required acknowledged %d commits within one zone", n)
	}
	t.Log(a.MustRun("status"))
	a.MustRun("cluster", "set", "--mode", "preferred")
	awaitZones(c, api.CrossZoneDegraded, "b")
	load.AwaitWrites()
	if out := a.MustRun("status"); !strings.Contains(out, "zone-degraded") {
		t.Errorf("no alarm:\n%s", out)
	}
	expectRefusal(t, a, "outside the primary's zone", "cluster", "set", "--mode", "required")
	remote.Start()
	awaitZones(c, api.CrossZoneActive, "c")
	c.AwaitHealthy()

	// b gets WAL that c lacks. It must follow c without a rewind, which would restart it.
	const started = "SELECT pg_postmaster_start_time()"
	before := c.Node("b").Exec("postgres", started)
	sender, _ := strconv.Atoi(a.Exec("postgres", "SELECT pid FROM pg_stat_replication WHERE sync_state = 'quorum'"))
	if err := syscall.Kill(sender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	a.Exec("postgres", "SELECT pg_sleep(0.2)")
	a.Kill()
	c.Await("a failover", func(s api.Status) bool { return s.Primary == "c" })
	awaitZones(c, api.CrossZoneActive, "b")
	t.Log(remote.MustRun("status"))
	if c.Node("b").Exec("postgres", started) != before {
		t.Error("b was restarted")
	}
	load.Verify()
}

func TestLossOfThePrimarysZone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a,zone=x", "b,zone=x", "c,zone=y", "w,witness"}})
	c.AddNode("d")
	c.StartJoin("d,zone=z")
	awaitZones(c, api.CrossZoneActive, "cd")
	c.AwaitHealthy()
	load := c.StartLoad()
	c.Node("b").Signal(syscall.SIGSTOP)
	c.Node("a").Kill()
	c.Node("b").Kill()
	load.Verify()
	c.Await("cross-zone commits", func(s api.Status) bool { return s.CrossZone == api.CrossZoneActive })
}
