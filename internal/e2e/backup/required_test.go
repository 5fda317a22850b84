package backup

import (
	"errors"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestDefaultModeWithOneHostDown expects every operation to leave a cluster that accepts writes.
func TestDefaultModeWithOneHostDown(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{DefaultMode: true, InitFlags: []string{"--profile", "patient"}})
	c.fillOrders()
	if mode := c.AwaitHealthy().Mode; mode != config.ModeRequired {
		t.Fatalf("the default mode is %s", mode)
	}
	load := c.StartLoad()

	t.Log("failover")
	down := c.Primary()
	down.Kill()
	c.awaitOneStandby(down)
	load.AwaitWrites()

	t.Log("switchover, there and back")
	for range 2 {
		was, began := c.Primary(), time.Now()
		was.MustRun("switchover")
		if s := c.awaitOneStandby(down); s.Primary == was.Name {
			t.Fatalf("%s is still the primary", was.Name)
		}
		load.AwaitWrites()
		t.Logf("writes resumed within %s", time.Since(began))
	}

	t.Log("rolling restart")
	if r := c.Primary().Run("restart", "--rolling", "--timeout=2s"); r.Code != 4 || !strings.Contains(r.Stderr, "nothing was restarted") {
		t.Fatalf("want a refusal, got %s", r)
	}
	load.Verify()

	t.Log("rollback")
	c.rollBack(c.Primary(), c.deleteOrders(), "--yes")
	c.awaitOneStandby(down)
	load = c.StartLoad()
	down.Start()
	c.wantOrders(100)

	t.Log("rolling restart beside a fenced standby")
	fenced := c.Standbys()[0]
	c.Primary().MustRun("fence", fenced.Name, "--yes")
	c.awaitOneStandby(fenced)
	c.Primary().MustRun("restart", "--rolling")
	load.AwaitWrites()
	c.Primary().MustRun("unfence", fenced.Name)
	c.AwaitHealthy()

	t.Log("switchover just after a standby's loss")
	primary := c.Primary()
	const startTime = "SELECT pg_postmaster_start_time()::text"
	started := primary.Exec("postgres", startTime)
	down = c.Standbys()[0]
	down.Kill()
	r := primary.Run("switchover")
	s := c.awaitOneStandby(down)
	if refused := r.Code == 4 && s.Primary == primary.Name && primary.Exec("postgres", startTime) == started; r.Code != 0 && !refused {
		t.Fatalf("want a switchover, or a refusal before the primary stops; got %s", r)
	}
	load.Verify()
}

// TestDefaultModeAfterLosses loses a standby just before a rollback, and then the primary too.
func TestDefaultModeAfterLosses(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newOrders(t, clustertest.Options{DefaultMode: true, InitFlags: []string{"--profile", "patient"}})
	c.fillOrders()
	primary, standbys, target := c.Primary(), c.Standbys(), c.deleteOrders()
	standbys[0].Kill()
	r := primary.Run("cluster", "rollback", "--yes", target)
	c.awaitOneStandby(standbys[0])
	if orders := c.Primary().Exec("postgres", countOrders); (r.Code == 0) != (orders == "100") {
		t.Fatalf("%s orders after %s", orders, r)
	}
	c.StartLoad().Verify()

	primary.Kill()
	survivor := standbys[1]
	c.Eventually("the recovery", func() error {
		if r := survivor.Run("cluster", "recover", "--yes"); r.Code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
	c.AddNode("d")
	c.StartJoin("d")
	c.AwaitMembers(survivor.Name, "d")
	c.StartLoad().Verify()
}

// awaitOneStandby waits for writes that do not depend on the host that is down.
func (c fixture) awaitOneStandby(down *clustertest.Node) api.Status {
	c.t.Helper()
	return c.Await("writes without "+down.Name, func(s api.Status) bool {
		return s.Open && s.Primary != down.Name && len(s.S) == 1 && s.S[0] != down.Name && s.S[0] != s.Primary
	})
}

// TestModeIsChosenAtBootstrap uses files without a mode, as the chart writes them.
func TestModeIsChosenAtBootstrap(t *testing.T) {
	testenv.SkipUnlessLong(t)
	start := func(want string, flags ...string) fixture {
		c := newPatientCluster(t, clustertest.Options{InitFlags: flags})
		for _, n := range c.Nodes {
			n.EditConfig(func(text string) string { return regexp.MustCompile(`(?m)^mode: .*`).ReplaceAllString(text, "") })
			n.Start()
		}
		if mode := c.AwaitHealthy().Mode; mode != want {
			t.Fatalf("with %v, the mode is %s", flags, mode)
		}
		return c
	}
	dir := t.TempDir()
	old := start(config.ModeRequired, "--archive", dir)
	old.Primary().MustRun("cluster", "set", "--mode", "preferred")
	for _, n := range old.Nodes {
		n.StopAgent()
		n.Start()
		if mode := old.AwaitHealthy().Mode; mode != config.ModePreferred {
			t.Fatalf("after a restart, the mode is %s", mode)
		}
	}
	old.awaitBackupAfter("")
	old.awaitArchived()
	from := filepath.Join(dir, clustertest.Name)
	old.Eventually("the mode in the archive", func() error {
		d, err := backup.SourceDescription(t.Context(), config.FromArchive{Options: bucket.Options{URL: "file://" + from}})
		if mode := d.Config().Mode; err == nil && mode != config.ModePreferred {
			err = errors.New(mode)
		}
		return err
	})
	for _, n := range old.Nodes {
		n.Kill()
	}
	start(config.ModePreferred, "--from-archive", from)
}

// The simulator has the day after which such a mode becomes required.
func TestSmallClusterRecordsThatNobodyChoseItsMode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{Nodes: []string{"a"}, DefaultMode: true})
	c.Bootstrap()
	if s := c.AwaitHealthy(); s.Mode != config.ModePreferred || !s.ModeIsDefault {
		t.Fatalf("the mode is %s, and ModeIsDefault is %t", s.Mode, s.ModeIsDefault)
	}
	c.Primary().MustRun("cluster", "set", "--mode", "preferred")
	if c.AwaitHealthy().ModeIsDefault {
		t.Error("a chosen mode still counts as the default")
	}
}
