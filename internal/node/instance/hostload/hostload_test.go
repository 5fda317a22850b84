package hostload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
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

// A shell stands in for the postmaster, so that the test decides when its children run.
func TestLoadIsSampledWhenTheGuardAsks(t *testing.T) {
	const script = `ln -s /bin/sleep postgres; (exec -a "$0" ./postgres 60) &
		read; for _ in $(seq "$1"); do (while kill -0 $PPID; do :; done) & done; wait`
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	await := func(condition func() bool) {
		t.Helper()
		if err := wait.Until(ctx, 5*time.Millisecond, condition); err != nil {
			t.Fatal(err)
		}
	}
	title, backends := "postgres: walsender "+pgname.RoleReplication+" b streaming 0/0", 8+2*cpuLimit
	cmd := exec.CommandContext(ctx, "bash", "-c", script, title, fmt.Sprint(backends))
	cmd.Dir, cmd.SysProcAttr = t.TempDir(), &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	calm, err := cmd.StdinPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	await(func() bool { return slices.ContainsFunc(proc.InDataDir(cmd.Dir), proc.Process.IsChild) })
	isBusy := WatchBusyPrimary(cmd.Dir)
	_ = calm.Close()
	await(func() bool { load, _ := loadOf(cmd.Dir, cmd.Process.Pid); return load.Runnable >= backends })
	if !isBusy() {
		t.Error("the load was not sampled when the guard asked")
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

func TestListenOverflows(t *testing.T) {
	before, known := listenOverflows()
	if !known {
		t.Fatal("the kernel's counter cannot be read")
	}
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(fd) })
	err = errors.Join(syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}), syscall.Listen(fd, 1))
	name, nameErr := syscall.Getsockname(fd)
	if err = errors.Join(err, nameErr); err != nil {
		t.Fatal(err)
	}
	address := fmt.Sprint("127.0.0.1:", name.(*syscall.SockaddrInet4).Port)
	for range 10 { // the queue holds two
		if c, err := net.DialTimeout("tcp", address, 100*time.Millisecond); err == nil {
			t.Cleanup(func() { _ = c.Close() })
		}
		if after, _ := listenOverflows(); after > before {
			return
		}
	}
	t.Error("a full listen queue was not counted")
}
