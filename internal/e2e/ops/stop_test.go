package ops

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// A playbook may reach the primary while the standby's agent is still restarting.
func TestNodeStopWaitsForARestartingAgent(t *testing.T) {
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	primary, standby := c.Node(c.AwaitHealthy().Primary), c.Standbys()[0]
	standby.StopAgent()
	standby.Start("/bin/sh", "-c", `sleep 1; exec "$@"`, "sh")
	if text := primary.Run("node", "stop").String(); !strings.Contains(text, "Switched over to "+standby.Name) {
		t.Fatal(text)
	}
}
