package proc

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"
)

func TestZombieIsNotAlive(t *testing.T) {
	child := exec.CommandContext(t.Context(), "sleep", "60")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = child.Wait() }()
	p, ok := Read(child.Process.Pid)
	if !ok || p.PPID != os.Getpid() || ActivityOf(os.Getpid()).Faults == 0 {
		t.Errorf("a running child is %+v, and its parent %+v", p, ActivityOf(os.Getpid()))
	}
	_ = child.Process.Kill()
	for deadline := time.Now().Add(time.Minute); p.Alive(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("a zombie counts as alive")
		}
	}
}

func TestNewBackendIsNoPostmaster(t *testing.T) {
	const title = "/usr/bin/postgres -D /data"
	all := markForks([]Process{{PID: 300, PPID: 26000, Title: title}, {PID: 26000, PPID: 1, Title: title}})
	if all[0].IsPostmaster() || !all[1].IsPostmaster() {
		t.Errorf("want only the parent as the postmaster: %+v", all)
	}
}

func TestChildrenSince(t *testing.T) {
	if _, listed := childPIDs(os.Getpid()); !listed {
		t.Skip("this kernel has no list of children")
	}
	parent := exec.CommandContext(t.Context(), "sh", "-c", "while read -r _; do sleep 60 & echo $!; done")
	parent.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, _ := parent.StdinPipe()
	out, _ := parent.StdoutPipe()
	if err := parent.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = syscall.Kill(-parent.Process.Pid, syscall.SIGKILL), parent.Wait() }()
	fork := func() (pid int) {
		_, _ = fmt.Fprintln(in)
		if _, err := fmt.Fscan(out, &pid); err != nil {
			t.Fatal(err)
		}
		return pid
	}
	old := fork()
	time.Sleep(time.Second) // start times are coarse
	since := time.Now()
	first, second := fork(), fork()
	for from, want := range map[time.Time][]int{since: {second, first}, {}: {second, first, old}} {
		got := ChildrenSince("", parent.Process.Pid, from)
		if !slices.EqualFunc(got, want, func(p Process, pid int) bool { return p.PID == pid }) {
			t.Errorf("since %v: got %+v, want %v", from, got, want)
		}
	}
}
