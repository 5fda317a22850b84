package priority

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestLend(t *testing.T) {
	own := Of(os.Getpid())
	l := Levels{Initial: own, Own: own, Supervised: supervised(own, own, Shared)}
	current.Store(&l)
	t.Cleanup(func() { current.Store(nil) })
	cmd := exec.CommandContext(t.Context(), "sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	pid := cmd.Process.Pid
	Lower(pid, l.Supervised)
	_ = unix.Setpriority(unix.PRIO_PROCESS, pid, l.Own.Nice)
	allowed := Of(pid).Nice
	for i, want := range []int{l.Supervised.Nice, allowed, l.Supervised.Nice} {
		Lend(pid, i == 1)
		if Of(pid).Nice != want {
			t.Errorf("step %d: nice %d, want %d", i, Of(pid).Nice, want)
		}
	}
}
