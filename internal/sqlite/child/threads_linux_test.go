package child

import (
	"os/exec"
	"testing"
	"time"
)

func TestOnlyAProcessThatWantsACPUAndGetsNoneLacksOne(t *testing.T) {
	start := func(script string) int {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() })
		return cmd.Process.Pid
	}
	began := time.Now()
	sleeps, spins := start("exec sleep 600"), start("while :; do :; done")
	for w := (CPUWatch{}); w.used < 0.1 || HasThreadIn(sleeps, Running, WaitsForHost); time.Sleep(10 * time.Millisecond) {
		w.Lacks(spins, began)
	}
	for name, c := range map[string]struct {
		pid     int
		elapsed time.Duration
		want    bool
	}{
		"it sleeps":             {sleeps, time.Hour, false},
		"it spins":              {spins, time.Second, false},
		"it got almost nothing": {spins, time.Hour, true},
		"it does not exist":     {0, time.Hour, false},
	} {
		if got := (&CPUWatch{looked: began}).Lacks(c.pid, began.Add(c.elapsed)); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
