package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestStatusAndMetrics repeats the steps that produced the released output.
func TestStatusAndMetrics(t *testing.T) {
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a,zone=x", "b,zone=y", "c,zone=z"}, InitFlags: clustertest.Patient.InitFlags})
	switchover(c, c.Standbys()[0])
	primary, standby := c.Primary(), c.Standbys()[0]
	primary.MustRun("pause")
	keepsOutput(t, c, standby, "output/status.json", `\.(role|state|phase|mode|k|paused|promotion_quorum)$`, "status")

	get := func(n *clustertest.Node, path string, want int) string {
		code, body, err := n.Get(path)
		if err != nil || code != want {
			t.Errorf("GET %s on %s: %d, %v; want %d", path, n.Name, code, err, want)
		}
		return body
	}
	get(primary, "/primary", http.StatusOK)
	get(primary, "/replica", http.StatusServiceUnavailable)
	get(standby, "/primary", http.StatusServiceUnavailable)
	get(standby, "/replica", http.StatusOK)
	get(standby, "/health", http.StatusOK)
	metrics := get(primary, "/metrics", http.StatusOK) + get(standby, "/metrics", http.StatusOK)
	released.Keeps(t, "output/metrics.txt", released.Series(metrics, "cluster", "node"))

	primary.MustRun("config", "set", "work_mem=12MB", "--hba", "hostssl app app 192.0.2.0/24 scram-sha-256")
	keepsOutput(t, c, primary, "output/config-list.json", `^\.(settings|hba)`, "config", "list")
	checkRoutes(t, primary)
	checkProxy(t, c)
}

// keepsOutput waits until a command's JSON has the fields of every release, and their values at the
// paths that match pinned.
func keepsOutput(t *testing.T, c *clustertest.Cluster, n *clustertest.Node, file, pinned string, args ...string) {
	t.Helper()
	var got []byte
	c.Eventually("the fields of "+file, func() error {
		got = []byte(n.MustRun(append(args, "--json")...))
		for _, r := range released.With(t, file) {
			if m := missing(t, r, file, got, pinned); len(m) > 0 {
				return fmt.Errorf("%v lacks %v of %s", args, m, r)
			}
		}
		return nil
	})
	released.Record(t, file, got)
}

const agentRoutes = `http GET /primary
http GET /replica
http GET /health
http GET /live
http GET /ready
http GET /status
http GET /metrics
admin GET /status
admin GET /accepted
admin POST /reload
admin POST /backup
admin POST /cluster
admin POST /settings
admin POST /member
admin POST /command
admin POST /import
admin POST /upgrade
admin POST /rollback
admin POST /proxies`

// checkRoutes asks for each route. A POST has an invalid body, so that it does nothing.
func checkRoutes(t *testing.T, n *clustertest.Node) {
	released.Keeps(t, "routes.txt", strings.Split(agentRoutes, "\n"))
	for line := range strings.Lines(agentRoutes) {
		f := strings.Fields(line)
		listener, method, path := f[0], f[1], f[2]
		if listener == "http" {
			if code, _, err := n.Get(path); err != nil || code != http.StatusOK && code != http.StatusServiceUnavailable {
				t.Errorf("GET %s: %d, %v", path, code, err)
			}
			continue
		}
		var reply json.RawMessage
		err := admin.Client{Socket: api.AdminSocket(n.RunDir())}.Call(t.Context(), method, path, "invalid", &reply)
		if _, unknown := errors.AsType[*admin.RefusedError](err); unknown {
			t.Errorf("%s %s on the admin socket: %v", method, path, err)
		}
	}
}

// TestRollingUpgrade upgrades a released cluster node by node under load. While versions
// are mixed, each one is primary once, and the primary crashes once.
func TestRollingUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachRolling(t, testRollingUpgrade)
}

func testRollingUpgrade(t *testing.T, from released.Release) {
	current := testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, from)})
	load := c.StartLoad()
	c.Primary().MustRun("config", "set", "work_mem=12MB")
	upgrade := func(n *clustertest.Node) {
		const started = "SELECT pg_postmaster_start_time()"
		before := n.Exec("postgres", started)
		n.StopAgent()
		n.Binary = current
		n.Start()
		c.AwaitHealthy()
		load.AwaitWrites()
		if n.Exec("postgres", started) != before {
			t.Errorf("the upgrade restarted Postgres on %s", n.Name)
		}
	}
	crashPrimary := func() {
		n := c.Primary()
		n.Kill()
		load.AwaitWrites()
		n.Start()
		c.AwaitHealthy()
	}

	first, second, last := c.Standbys()[0], c.Standbys()[1], c.Primary()
	upgrade(first)
	switchover(c, first)
	crashPrimary() // a released node takes over from an upgraded one
	switchover(c, last)
	upgrade(second)
	crashPrimary() // and the other way round
	upgrade(last)
	switchover(c, last)
	crashPrimary()
	load.Verify()
	for _, m := range c.AwaitHealthy().Members {
		if strings.HasSuffix(m.Version, string(from)) {
			t.Errorf("%s still runs %s", m.Node, m.Version)
		}
		if got := c.Node(m.Node).Exec("postgres", "SHOW work_mem"); got != "12MB" {
			t.Errorf("work_mem on %s is %s", m.Node, got)
		}
	}
}

// TestStoppedUpgrade upgrades a cluster from before 1.1 with all agents stopped.
func TestStoppedUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.Each(t, func(t *testing.T, from released.Release) {
		if !from.Before(released.V1_1) {
			testenv.SkipNotApplicable(t, "TestRollingUpgrade covers this release")
		}
		c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, from)})
		load := c.StartLoad()
		if from != released.First {
			c.Primary().MustRun("config", "set", "work_mem=12MB")
		}
		const identity = "SELECT system_identifier || ' ' || current_setting('wal_segment_size') || ' ' || current_setting('work_mem') FROM pg_control_system()"
		load.AwaitWrites()
		want, incarnations := "", map[string]string{}
		c.Eventually("the setting on the primary", func() error {
			if want = c.Primary().Exec("postgres", identity); from != released.First && !strings.HasSuffix(want, "12MB") {
				return errors.New(want)
			}
			return nil
		})
		for _, n := range c.Nodes {
			incarnations[n.Name] = n.Incarnation()
		}

		upgradeStopped(t, c)
		c.AwaitHealthy()
		load.AwaitWrites()
		c.Primary().MustRun("config", "set", "max_connections=110")
		c.Primary().MustRun("restart", "--rolling")
		for _, n := range c.Nodes {
			if got := n.Exec("postgres", identity) + " " + n.Exec("postgres", "SHOW max_connections"); got != want+" 110" || n.Incarnation() != incarnations[n.Name] {
				t.Errorf("%s has %q in incarnation %s, want %q in %s", n.Name, got, n.Incarnation(), want+" 110", incarnations[n.Name])
			}
		}
		c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
		c.Primary().Kill()
		load.Verify()
	})
}

// An agent that is upgraded alone names its peers from before 1.0. Stopping all agents still upgrades the cluster.
func TestAgentMeetsPeersFromBefore1(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := startReleased(t, released.Fifth)
	load, n := c.StartLoad(), c.Standbys()[0]
	upgradeAgent(t, n)
	const want = "is older than 1.0"
	c.Eventually("the message in the log", func() error {
		if !strings.Contains(string(readFile(t, n.LogFile())), want) {
			return errors.New("not yet")
		}
		return nil
	})
	if r := n.Run("config", "set", "work_mem=12MB"); r.Code != 4 || !strings.Contains(r.Stderr, want) {
		t.Errorf("config set: %s", r)
	}
	if r := n.Run("switchover", n.Name, "--yes"); r.Code != 4 || !strings.Contains(r.Stderr, want) {
		t.Errorf("switchover: %s", r)
	}
	if r := n.Run("status"); strings.Contains(r.Stdout, "Failover: ready") || !strings.Contains(r.Stdout, want) {
		t.Errorf("status: %s", r)
	}
	load.AwaitWrites()
	upgradeStopped(t, c)
	c.AwaitHealthy()
	load.Verify()
}

// switchover retries, because a switchover is refused while its target catches up.
func switchover(c *clustertest.Cluster, to *clustertest.Node) {
	c.Eventually("a switchover to "+to.Name, func() error {
		if c.AwaitHealthy().Primary == to.Name {
			return nil
		}
		return fmt.Errorf("%s", to.Run("switchover", to.Name))
	})
}

// builds holds one directory for each release that a test has built.
var builds string

func TestMain(m *testing.M) {
	var err error
	if builds, err = os.MkdirTemp("", "holdfast-released-"); err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(builds) }()
	m.Run()
}

func buildReleased(t *testing.T, r released.Release) string {
	t.Helper()
	return r.Build(t, builds)
}
