package priority

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// crowd is a number of runnable threads for each CPU that no ordinary load has.
const crowd = 16

// Restrain stands in for a Precede that the kernel refused. It waits until this process wakes up late
// while a crowd of the session's threads wants to run, lowers that session, and returns true.
// It does so no sooner, because nobody can raise the session again without privileges.
func Restrain(ctx context.Context, session int, late time.Duration) bool {
	l, raised := Current()
	to := Level{Nice: min(l.Own.Nice+minNiceGap, maxNice)}
	if !raised || l.Supervised.Nice >= to.Nice {
		return false
	}
	for began := time.Now(); wait.Sleep(ctx, late); began = time.Now() {
		if time.Since(began) < 2*late || !hasRunnable(inSession(session), crowd*runtime.GOMAXPROCS(0)) {
			continue
		}
		Lower(session, to) // most are in its process group
		for _, pid := range inSession(session) {
			Lower(pid, to)
		}
		return true
	}
	return false
}

// inSession and hasRunnable parse almost nothing, because their caller is short of CPU time.
func inSession(session int) (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if of, _ := unix.Getsid(pid); of == session {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

func hasRunnable(pids []int, threads int) bool {
	for _, pid := range pids {
		tasks, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		for _, task := range tasks {
			stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/stat", pid, task.Name()))
			if !bytes.HasPrefix(stat[bytes.LastIndexByte(stat, ')')+1:], []byte(" R")) {
				continue
			}
			threads--
			if threads == 0 {
				return true
			}
		}
	}
	return false
}
