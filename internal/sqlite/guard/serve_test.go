package guard

import (
	"os/exec"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// The guard is behind the gate, and keeps its listener open. A held call would never return once holdfast has died.
func TestLoweringTheApplicationIsNotHeld(t *testing.T) {
	app := exec.CommandContext(t.Context(), "sleep", "600")
	if err := app.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = app.Wait() })
	level := priority.Of(app.Process.Pid)
	level.OOMScore++
	err := gate.Start(func(unserved *gate.Gate) {
		release := time.AfterFunc(10*time.Second, func() { _ = unserved.Listener.Close() })
		priority.Lower(app.Process.Pid, level)
		if release.Stop() {
			_ = unserved.Listener.Close()
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := priority.Of(app.Process.Pid); got != level {
		t.Errorf("the application is at %+v, want %+v", got, level)
	}
}
