package hostload

import (
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

func TestLoadCountsThePostmastersCPUs(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sleep", "60")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	var allowed, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		t.Fatal(err)
	}
	for cpu := 0; one.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	if err := unix.SchedSetaffinity(cmd.Process.Pid, &one); err != nil {
		t.Fatal(err)
	}
	if load, _ := loadOf(t.TempDir(), cmd.Process.Pid); load.CPUs != 1 {
		t.Errorf("a process that is pinned to one CPU has %d", load.CPUs)
	}
}

func TestNoPrimaryIsNotBusy(t *testing.T) {
	if WatchBusyPrimary(t.TempDir())() {
		t.Error("a directory without a server counts as a busy primary")
	}
}

func TestBurstIsNoOverload(t *testing.T) {
	for _, c := range []struct {
		runnable []int
		want     bool
	}{
		{[]int{20, 18, 3, 20, 20}, false},
		{[]int{20, 18, 16, 40, 20}, true},
	} {
		left := c.runnable
		next := func() (n int) { n, left = left[0], left[1:]; return n }
		if got := staysAbove(t.Context(), 16, next); got != c.want {
			t.Errorf("%v: got %t, want %t", c.runnable, got, c.want)
		}
	}
}
