package setupcmd

import (
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// A proxy that missed its state file could follow a deposed primary.
func TestReleasedProxyFile(t *testing.T) {
	released.EachWith(t, "proxy", func(t *testing.T, r released.Release) {
		dir := r.Copy(t, "proxy")
		o, err := proxyOptions(command.Env{Getenv: func(string) string { return "" }}, dir+"/proxy.yaml", dir+"/state")
		if err != nil {
			t.Fatal(err)
		}
		if c := o.Config; c.Cluster != "test" || len(c.Agents) != 3 || c.Token == "" || c.CA == "" || c.Listen != "127.0.0.1:6432" {
			t.Errorf("cluster %q, agents %v, listen %q, or no credential", c.Cluster, c.Agents, c.Listen)
		}
		if _, err := os.Stat(o.StateFile); err != nil {
			t.Errorf("the state file has another name: %v", err)
		}
	})
}
