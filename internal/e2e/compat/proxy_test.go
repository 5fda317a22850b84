package compat

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// checkProxy compares the routes, the metrics and the listing of a running proxy with the released ones.
func checkProxy(t *testing.T, c *clustertest.Cluster) {
	file := c.IssueProxy("web", "--role", clustertest.AppUser)
	series := func(p *clustertest.Proxy) []string {
		page, err := p.Get("/metrics")
		must(t, err)
		return released.Series(page, "cluster")
	}
	p := c.StartProxy(file)
	execOn(t, appDSN(p.Listen), "SELECT")
	routes := []string{"/health", "/live", "/ready", "/metrics"}
	for _, path := range routes {
		c.Eventually("the proxy's "+path, func() error { _, err := p.Get(path); return err })
	}
	released.Keeps(t, "proxy-routes.txt", routes)
	released.Keeps(t, "output/proxy-metrics.txt", series(p))
	keepsOutput(t, c, c.Primary(), "output/proxy-list.json", `\.(name|roles\[\]|connected)$`, "proxy", "list")

	released.Keeps(t, "output/pooler-metrics.txt", series(c.StartProxy(file, "--pool")))
}

func appDSN(address string) string {
	return "postgres://" + clustertest.AppUser + ":" + clustertest.AppPassword + "@" + address + "/" + clustertest.AppUser + "?sslmode=require"
}

// TestProxyWithReleasedAgents: each stage of an upgrade gets a message that names the cure.
func TestProxyWithReleasedAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Binary: buildReleased(t, released.Second), InitFlags: []string{"--profile", "patient"}})
	c.Binary = testbin.Build(t)
	for _, n := range c.Nodes {
		n.Binary = c.Binary
	}
	primary, standbys := c.Primary(), c.Standbys()
	refused := func(n *clustertest.Node, want string) {
		if r := n.Run("proxy", "issue", "web", "--out", "-"); r.Code != 4 || !strings.Contains(r.Stderr, want) {
			t.Errorf("proxy issue on %s: %s", n.Name, r)
		}
	}
	upgrade := func(n *clustertest.Node) {
		n.StopAgent()
		n.Start()
		c.AwaitHealthy()
	}
	refused(primary, "too old")
	p := c.NewProxy(primary.ConfigFile())
	if code := p.Wait(); code != 4 || !strings.Contains(p.Log(), "agents are too old") {
		t.Errorf("exit code %d:\n%s", code, p.Log())
	}

	upgrade(standbys[0])
	refused(standbys[0], "older version")
	p.Start()
	c.Eventually("a message about the primary", func() error {
		if body, _ := p.Get("/health"); !strings.Contains(body, "primary "+primary.Name+": the agent is too old") {
			return errors.New(body)
		}
		return nil
	})
	upgrade(standbys[1])
	upgrade(primary)
	p.AwaitHealthy()
	c.StartProxy(c.IssueProxy("web"))
}
