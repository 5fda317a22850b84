package clustertest

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// StartJoin runs `cluster join` for a node from AddNode and starts its agent. spec is as in
// Options.Nodes.
func (c *Cluster) StartJoin(spec string, flags ...string) *Node {
	c.t.Helper()
	name, _, _ := strings.Cut(spec, ",")
	n := c.Node(name)
	n.MustRun(append([]string{"cluster", "join", c.InitDir, "--node", name + "=" + n.Host + spec[len(name):]}, flags...)...)
	n.Install(filepath.Join(c.InitDir, name))
	n.Start()
	return n
}

// AwaitMembers waits until the cluster is healthy and has exactly these members.
func (c *Cluster) AwaitMembers(names ...string) api.Status {
	c.t.Helper()
	c.Await("the members "+strings.Join(names, ", "), func(s api.Status) bool {
		return len(s.Members) == len(names) && !slices.ContainsFunc(s.Members, func(m api.Member) bool { return !slices.Contains(names, m.Node) })
	})
	return c.AwaitHealthy()
}

// AwaitExit waits until the agent and Postgres have ended by themselves, and returns the
// agent's exit code.
func (n *Node) AwaitExit() int {
	n.c.t.Helper()
	n.c.Eventually("the end of "+n.Name, func() error {
		if n.Running() || len(n.processes()) > 0 {
			return errors.New("it is still running")
		}
		return nil
	})
	return n.agent.ProcessState.ExitCode()
}
