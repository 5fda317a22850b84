package child

import (
	"os/exec"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

// The shell dies at once on SIGTERM; its child must still get its grace, and no more.
func TestStopWaitsForTheWholeGroup(t *testing.T) {
	for handler, grace := range map[string]time.Duration{"sleep 0.1; touch done; exit": time.Minute, "": 50 * time.Millisecond} {
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", `(trap "$0" TERM; touch ready; for i in $(seq 600); do sleep 0.1; done) & wait`, handler)
		cmd.Dir = t.TempDir()
		p, err := StartHelper(cmd, nil)
		check(t, err)
		for !layout.Exists(cmd.Dir+"/ready") && groupRunning(p.PID) {
			time.Sleep(5 * time.Millisecond)
		}
		p.Stop(t.Context(), grace)
		if groupRunning(p.PID) || layout.Exists(cmd.Dir+"/done") != (handler != "") {
			t.Errorf("handler %q: the group was not stopped in order", handler)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
