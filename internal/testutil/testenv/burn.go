package testenv

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// Burn starts n processes that only use CPU time until the test ends, and returns their IDs. They
// are stopped, so that the caller can confine them first; SIGCONT lets them run.
func Burn(t testing.TB, n int) (pids []int) {
	t.Helper()
	for range n {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "while kill -0 $PPID; do :; done")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() })
		_ = cmd.Process.Signal(syscall.SIGSTOP)
		pids = append(pids, cmd.Process.Pid)
	}
	return pids
}

// StormLength is how long a test keeps a host overloaded: 20 s, two minutes in a soak, or HOLDFAST_STORM.
func StormLength() time.Duration {
	if d, err := time.ParseDuration(os.Getenv("HOLDFAST_STORM")); err == nil {
		return d
	}
	return Rounds(20*time.Second, 2*time.Minute)
}
