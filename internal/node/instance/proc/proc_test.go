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

func TestParseStatRejectsBadInput(t *testing.T) {
	for _, bad := range []string{"", "1 (x", "1 (postgres) Z 1 2", "1 (a b) c) S"} {
		if _, _, ok := parseStat(1, bad); ok {
			t.Errorf("%q is read as a process", bad)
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

func FuzzParseActivity(f *testing.F) {
	const stat = "7 (a) R b) D 1 7 7 0 -1 4194304 100 0 5 0"
	if got, want := parseActivity(stat), (Activity{Blocked: true, Faults: 105}); got != want {
		f.Errorf("got %+v, want %+v", got, want)
	}
	f.Add(stat)
	f.Fuzz(func(t *testing.T, stat string) {
		if a := parseActivity(stat); a.Runnable && a.Blocked {
			t.Errorf("%q is in two states", stat)
		}
	})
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
