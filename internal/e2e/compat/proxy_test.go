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
