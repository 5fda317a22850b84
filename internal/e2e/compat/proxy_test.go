package compat

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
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
