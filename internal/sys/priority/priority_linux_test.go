package priority

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// raiseWithoutPrivileges sets the levels of a process that the kernel did not raise.
func raiseWithoutPrivileges(t *testing.T) Levels {
	own := Of(os.Getpid())
	l := Levels{Initial: own, Own: own, Supervised: supervised(own, own, Shared)}
	current.Store(&l)
	t.Cleanup(func() { current.Store(nil) })
	return l
}

func TestOrdinaryWorkHasNoPrecedence(t *testing.T) {
	l := raiseWithoutPrivileges(t)
	const runs = 1000
	threads := map[int]bool{}
	for range runs {
		var nice int
		Ordinary(func() { nice, threads[unix.Gettid()] = Of(unix.Gettid()).Nice, true })
		if nice != l.Supervised.Nice {
			t.Fatalf("the work ran at nice %d, want %d", nice, l.Supervised.Nice)
		}
		if caller, process := Of(unix.Gettid()), Of(os.Getpid()); caller != l.Own || process != l.Own {
			t.Fatalf("the caller has %+v and the process %+v, want %+v", caller, process, l.Own)
		}
	}
	if len(threads) > runs/10 {
		t.Errorf("%d runs left %d threads", runs, len(threads))
	}
}

func TestLend(t *testing.T) {
	l := raiseWithoutPrivileges(t)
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
		if Lend(pid, i == 1); Of(pid).Nice != want {
			t.Errorf("step %d: nice %d, want %d", i, Of(pid).Nice, want)
		}
	}
}
