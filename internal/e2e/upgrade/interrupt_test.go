package upgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A step is a moment of an upgrade, as seen on its primary.
type step struct {
	name    string
	reached func(primary *clustertest.Node) bool
	undone  bool // an interruption of the primary here must roll back
}

func inLog(text string) func(*clustertest.Node) bool {
	return func(n *clustertest.Node) bool { return logged(n, text) }
}

func onAnyMember(path string) func(*clustertest.Node) bool {
	return func(n *clustertest.Node) bool {
		found, _ := filepath.Glob(filepath.Join(n.Dir(), "..", "*", path))
		return len(found) > 0
	}
}

func stepNamed(name string) step {
	return steps[slices.IndexFunc(steps, func(s step) bool { return s.name == name })]
}

// rebuiltIndexSQL makes every upgrade copy the data, and so every standby clone.
const rebuiltIndexSQL = "CREATE TABLE texts AS SELECT 'some words' body; CREATE INDEX ON texts USING gin (to_tsvector('english', body))"

var steps = []step{
	{"stopping", inLog("phase=stopping"), true},
	{"dumping", func(n *clustertest.Node) bool {
		return exists(filepath.Join(n.StateDir(), "converting")) && exists(filepath.Join(n.DataDir(), "postmaster.pid"))
	}, true},
	{"restoring", func(n *clustertest.Node) bool {
		return exists(filepath.Join(n.StateDir(), "converting")) && exists(n.DataDir()+".holdfast-upgrade/postmaster.pid")
	}, true},
	{"linking", func(n *clustertest.Node) bool { return exists(filepath.Join(n.DataDir(), "global", "pg_control.old")) }, true},
	{"keeping-files", func(n *clustertest.Node) bool {
		return exists(n.DataDir()+".holdfast-upgrade-files") && exists(n.DataDir()+".holdfast-upgrade/postmaster.pid")
	}, true},
	{"converted", func(n *clustertest.Node) bool { return exists(n.DataDir() + ".holdfast-upgrade/holdfast.incarnation") }, false},
	{"committed", inLog("switching to the cluster's PostgreSQL version"), false},
	{"installing", inLog("installing the upgraded data directory"), false},
	{"standby-extracting", onAnyMember("pg.holdfast-upgrade-link/base"), false},
	{"standby-trying", onAnyMember("pg.holdfast-upgrade-link/standby.signal"), false},
	{"standby-installing", onAnyMember("pg.holdfast-new/base"), false},
	{"cloning", onAnyMember("pg.holdfast-new/base"), false}, // of a cluster that must rebuild an index
	{"analyzing", func(n *clustertest.Node) bool {
		s, _ := n.Status()
		return s.Upgrade != nil && s.Upgrade.Phase == cluster.UpgradeAnalyzing
	}, false},
}

// finish runs the command until the cluster has the new version and every acknowledged write.
func (c *fixture) finish(load *clustertest.Load) {
	c.t.Helper()
	c.awaitClean()
	load.AwaitWrites()
	c.expect(c.Primary(), 0, c.args("--yes"), "runs PostgreSQL 18")
	c.expectVersion("18")
	load.Verify()
	c.awaitClean()
	c.t.Logf("%d standbys have linked their files", c.PromoteLinked(c.bin))
}

func TestInterruptedAtEveryStep(t *testing.T) {
	testenv.SkipUnlessLong(t)
	faults := map[string]func(*fixture, *clustertest.Node){
		"agent": func(c *fixture, primary *clustertest.Node) {
			primary.SignalAgent(syscall.SIGKILL)
			c.await("its exit", func() bool { return !primary.Running() })
			primary.Start()
		},
		"all-hosts": func(c *fixture, primary *clustertest.Node) {
			primary.Signal(syscall.SIGSTOP)
			for _, n := range c.Nodes {
				n.Kill()
			}
			for _, n := range c.Nodes {
				n.Start()
			}
		},
		"standbys": func(c *fixture, primary *clustertest.Node) {
			for _, n := range c.Nodes {
				if n != primary {
					n.Kill()
					n.Start()
				}
			}
		},
	}
	for name, fault := range faults {
		groups := slices.Collect(slices.Chunk(steps[6:], 1))
		if name == "standbys" {
			groups = append(groups, steps[2:3])
		} else {
			groups = append(groups, steps[:6]) // steps that roll back share a cluster
		}
		for _, group := range groups {
			t.Run(name+"/"+group[len(group)-1].name, func(t *testing.T) {
				t.Parallel()
				c := start(t, clustertest.Options{}, false)
				c.Primary().Exec(app, churnSQL)
				if group[0].name == "cloning" {
					c.Primary().Exec(app, rebuiltIndexSQL)
				}
				load := c.StartLoad()
				for _, s := range group {
					c.awaitClean()
					load.AwaitWrites()
					primary := c.Primary()
					before, _ := primary.Status()
					c.begin(primary)
					c.await(s.name, func() bool { return s.reached(primary) })
					fault(c, primary)
					c.Await("this attempt", func(now api.Status) bool {
						return now.Upgrade != nil && (before.Upgrade == nil || now.Upgrade.Since > before.Upgrade.Since)
					})
					end := c.awaitEnd()
					t.Logf("interrupted while %s, the upgrade ended in phase %s", s.name, end)
					if end == cluster.UpgradeRolledBack {
						c.expectVersion(c.old)
					} else if s.undone && name != "standbys" {
						t.Fatal("want a rollback")
					}
				}
				c.finish(load)
			})
		}
	}
}

// The primary stays away, so the others roll back without it.
func TestPrimaryLost(t *testing.T) {
	t.Parallel()
	for _, s := range []step{stepNamed("linking"), stepNamed("installing")} {
		t.Run(s.name, func(t *testing.T) {
			if s.undone {
				testenv.SkipUnlessLong(t)
			}
			t.Parallel()
			c := start(t, clustertest.Options{}, true)
			primary, load := c.Primary(), c.StartLoad()
			command := c.begin(c.Standbys()[0])
			c.await(s.name, func() bool { return s.reached(primary) })
			primary.Kill()
			if end := c.awaitEnd(); end != cluster.UpgradeRolledBack || command.Wait() == nil {
				t.Fatalf("the upgrade ended in phase %s, or its command succeeded", end)
			}
			c.expectVersion(c.old)
			load.AwaitWrites()
			primary.Start()
			c.awaitClean()
			c.Await("a restorable archive", func(s api.Status) bool { return s.Archive.Unrestorable == "" && s.Archive.StoredLSN != 0 })
			c.Primary().Exec(app, wordsSQL, rebuiltIndexSQL) // this attempt rebuilds indexes and clones
			c.finish(load)
			c.Primary().Exec(app, checkIndexesSQL)
		})
	}
}

func TestAbortWhileNoCloneSucceeds(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t, clustertest.Options{}, false)
	primary, load := c.Primary(), c.StartLoad()
	must(t, os.WriteFile(filepath.Join(primary.DataDir(), "unreadable"), nil, 0)) // pg_basebackup fails on it
	must(t, exec.Command("chown", "--reference", primary.DataDir(), filepath.Join(primary.DataDir(), "unreadable")).Run())
	must(t, c.interruptCommandAt(primary, steps[1]))
	s := c.Await("a failed clone", func(s api.Status) bool { return strings.Contains(strings.Join(s.Waiting, ""), "clone failed") })
	t.Log(primary.Run("status"))
	if s.Open || s.FailoverReady {
		t.Error("the only copy accepts writes")
	}
	c.expect(primary, 4, []string{"cluster", "stop"}, "upgrade is in progress")
	c.expect(primary, 0, []string{"upgrade", "--abort"}, "Rolled back")
	c.expectVersion(c.old)
	c.finish(load)
}

// interruptCommandAt kills the command, which the upgrade must outlast.
func (c *fixture) interruptCommandAt(primary *clustertest.Node, s step) error {
	command := c.begin(primary)
	c.await(s.name, func() bool { return s.reached(primary) })
	return command.Process.Kill()
}
