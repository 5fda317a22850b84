package compat

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// In these tests a release begins an operation, and today's agents take over its files.

func startReleased(t *testing.T, r released.Release) *clustertest.Cluster {
	o := clustertest.Patient
	o.Binary = buildReleased(t, r)
	return clustertest.Start(t, o)
}

func upgradeAgent(t *testing.T, n *clustertest.Node) {
	n.StopAgent()
	n.Binary = testbin.Build(t)
	n.Start()
}

// upgradeStopped stops every agent, and then starts today's. That is how a cluster from before 1.1 upgrades.
func upgradeStopped(t *testing.T, c *clustertest.Cluster) {
	current := testbin.Build(t)
	for _, n := range c.Nodes {
		n.StopAgent()
	}
	for _, n := range c.Nodes {
		n.Binary = current
		n.Start()
	}
}

// rebootUpgraded crashes every host, and starts today's agents.
func rebootUpgraded(t *testing.T, c *clustertest.Cluster) {
	for _, n := range c.Nodes {
		n.Kill()
	}
	for _, n := range c.Nodes {
		n.Binary = testbin.Build(t)
		n.Start()
	}
}

func TestUnfinishedMajorUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 14))
	upgrade := []string{"upgrade", "--bin", testenv.PostgresMajor(t, 15)}
	testbin.Build(t)
	released.EachWith(t, "upgrade", func(t *testing.T, from released.Release) {
		finish := func(t *testing.T, c *clustertest.Cluster, load *clustertest.Load, want cluster.UpgradePhase) {
			ended := func(s api.Status) bool { return s.Upgrade != nil && !s.Upgrade.Active() && s.Open }
			if u := c.Await("the end of the upgrade", ended).Upgrade; u.Phase != want {
				t.Errorf("the upgrade ended as %+v, want phase %s", u, want)
			}
			c.AwaitHealthy()
			if want == cluster.UpgradeRolledBack {
				c.Primary().MustRun(append(upgrade, "--yes")...)
			}
			c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
			c.Primary().Kill()
			load.Verify()
			if got := c.Primary().Exec("postgres", "SELECT current_setting('server_version_num')::int / 10000"); got != "15" {
				t.Errorf("the primary runs PostgreSQL %s", got)
			}
			c.PromoteAndCheck(c.Primary(), upgrade[2], c.Rows())
		}
		t.Run("converting", func(t *testing.T) {
			c := startReleased(t, from)
			load, primary := c.StartLoad(), c.Primary()
			background(t, primary, append(upgrade, "--yes")...)
			awaitFile(t, filepath.Join(primary.DataDir(), "global", "pg_control.old")) // pg_upgrade has disabled the old directory
			primary.Signal(syscall.SIGSTOP)
			rebootUpgraded(t, c)
			finish(t, c, load, cluster.UpgradeRolledBack)
		})
		t.Run("cloning", func(t *testing.T) {
			c := startReleased(t, from)
			load, primary := c.StartLoad(), c.Primary()
			obstacle := preventClones(t, primary)
			background(t, primary, append(upgrade, "--yes")...)
			c.Await("a failed clone", cloneFailed)
			if from.Before(released.V1_1) {
				upgradeStopped(t, c)
			} else {
				for _, n := range c.Nodes {
					upgradeAgent(t, n)
				}
			}
			must(t, os.Remove(obstacle))
			finish(t, c, load, cluster.UpgradeDone)
		})
	})
}

// Standbys link their files although one agent is not upgraded.
func TestMajorUpgradeWithMixedAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 14))
	bin := testenv.PostgresMajor(t, 15)
	testbin.Build(t)
	released.EachRolling(t, func(t *testing.T, from released.Release) {
		for _, stays := range []string{"standby", "primary"} {
			t.Run(stays, func(t *testing.T) {
				c := startReleased(t, from)
				old := map[string]*clustertest.Node{"standby": c.Standbys()[0], "primary": c.Primary()}[stays]
				for _, n := range c.Nodes {
					if n != old {
						upgradeAgent(t, n)
						c.AwaitHealthy()
					}
				}
				load := c.StartLoad()
				t.Log(c.Primary().MustRun("upgrade", "--bin", bin, "--yes"))
				load.Verify()
				c.AwaitHealthy()
				if got := c.PromoteLinked(bin); got != 2 {
					t.Errorf("%d standbys have linked their files, want 2", got)
				}
			})
		}
	})
}

func TestUnfinishedImport(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachWith(t, "import", func(t *testing.T, from released.Release) {
		c, source := startReleased(t, from), startSource(t)
		c.Primary().MustRun("import", "start", source)
		awaitImport(c, "an import that is ready", func(s pgimport.Status) bool { return s.Ready })
		if from.Before(released.V1_1) {
			upgradeStopped(t, c)
			c.AwaitHealthy()
		}
		for _, n := range append(c.Standbys(), c.Primary()) {
			execOn(t, source, "INSERT INTO orders DEFAULT VALUES")
			upgradeAgent(t, n)
			c.AwaitHealthy()
			switchover(c, n)
			if r := c.Standbys()[0].Run("import", "status"); r.Code != 0 { // it asks a primary of either version
				t.Errorf("import status after the upgrade of %s: %s", n.Name, r)
			}
		}
		finishImport(c)
		if got := c.Primary().Exec("shop", "INSERT INTO public.orders DEFAULT VALUES", "SELECT string_agg(id::text, '' ORDER BY id) FROM public.orders"); got != "12345" {
			t.Errorf("the orders are %s, want 12345", got)
		}
	})
}

// The survivor crashes after it has moved its Raft log away, and the majority returns.
func TestUnfinishedRecovery(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachWith(t, "state/lineage.json", func(t *testing.T, from released.Release) {
		c := startReleased(t, from)
		load, primary, standbys := c.StartLoad(), c.Primary(), c.Standbys()
		primary.MustRun("pause")
		survivor := standbys[0]
		primary.Kill()
		standbys[1].Kill()
		// A silent port makes the last check take its timeout, during which the recovery is not final.
		silent, err := net.Listen("tcp", net.JoinHostPort(primary.Host, strconv.Itoa(c.AgentPort)))
		must(t, err)
		defer func() { _ = silent.Close() }()
		background(t, survivor, "cluster", "recover", "--yes")
		awaitFile(t, filepath.Join(survivor.StateDir(), "register.before-recovery", "voter"))
		survivor.Kill()
		must(t, silent.Close())
		readFile(t, filepath.Join(survivor.StateDir(), "recovery.json"))

		rebootUpgraded(t, c)
		c.Eventually("the end of the pause", func() error {
			if r := primary.Run("resume"); r.Code != 0 {
				return errors.New(r.String())
			}
			return nil
		})
		c.AwaitMembers("a", "b", "c")
		load.Verify()
	})
}
