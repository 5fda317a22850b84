package ops

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func startAfter(n *clustertest.Node, seconds string) {
	n.Start("/bin/sh", "-c", `sleep "$0"; exec "$@"`, seconds)
}

// A playbook restarts all agents at once. The others take longer than the self-fence time.
func TestNodeStopAfterARestartOfAllAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	primary, standbys := c.Node(c.AwaitHealthy().Primary), c.Standbys()
	for _, n := range standbys {
		n.StopAgent()
		startAfter(n, "3")
	}
	primary.StopAgent()
	primary.Start()
	c.Eventually("the agent", func() error { _, err := primary.Status(); return err })
	if text := primary.Run("node", "stop").String(); !strings.Contains(text, "Switched over") {
		t.Fatal(text)
	}
}

// A playbook may reach the primary while the standby's agent is still restarting.
func TestNodeStopWaitsForARestartingAgent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	primary, standby := c.Node(c.AwaitHealthy().Primary), c.Standbys()[0]
	standby.StopAgent()
	startAfter(standby, "1")
	if text := primary.Run("node", "stop").String(); !strings.Contains(text, "Switched over to "+standby.Name) {
		t.Fatal(text)
	}
	standby.StopAgent()
	expectOutput(t, standby, 0, "no agent runs", "node", "stop")
	if text := standby.MustRun("node", "stop"); strings.Contains(text, "Warning") {
		t.Errorf("with nothing left to stop: %s", text)
	}
}

func TestNodeStopSaysWhatIsLeft(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	primary, standby := c.Node(c.AwaitHealthy().Primary), c.Standbys()[0]
	if text := standby.MustRun("node", "stop"); !strings.Contains(text, "new commits are only on "+primary.Name) {
		t.Errorf("the last standby: %s", text)
	}
	primary.MustRun("cluster", "stop")
	if text := primary.MustRun("node", "stop"); strings.Contains(text, "switchover") || strings.Contains(text, "Warning") {
		t.Errorf("in a stopped cluster: %s", text)
	}
}

// A playbook reaches the primary as soon as the standby's host has booted.
func TestNodeStopWaitsForAStandbyThatCatchesUp(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	primary, standby := c.Node(c.AwaitHealthy().Primary), c.Standbys()[0]
	standby.MustRun("node", "stop")
	standby.Start()
	c.Eventually("the agent", func() error { _, err := standby.Status(); return err })
	if text := primary.MustRun("node", "stop"); !strings.Contains(text, "Switched over") {
		t.Fatal(text)
	}
	if text := standby.MustRun("node", "stop"); !strings.Contains(text, "Warning: writes stop") {
		t.Errorf("the last member with data: %s", text)
	}
}
