package sqlite

import (
	"slices"
	"time"

	"github.com/prometheus/procfs"
)

// The states of a thread, as /proc names them.
const (
	waitsForHost = "D" // for the disk or for memory
	running      = "R" // or waiting for a CPU
)

// hasThreadIn reports whether a thread of the process is in one of the states.
func hasThreadIn(pid int, states ...string) bool {
	threads, _ := procfs.AllThreads(pid)
	return slices.ContainsFunc(threads, func(thread procfs.Proc) bool {
		stat, _ := thread.Stat()
		return slices.Contains(states, stat.State)
	})
}

// cpuWatch tells a process that waits for a CPU from one that sleeps or spins.
type cpuWatch struct {
	looked time.Time
	used   float64 // seconds of CPU time until then
}

// lacks reports whether the process wants to run, and has had almost no CPU time since the last call.
func (w *cpuWatch) lacks(pid int, now time.Time) bool {
	const share = 0.05
	process, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	stat, _ := process.Stat()
	last := *w
	w.looked, w.used = now, stat.CPUTime()
	return w.used-last.used < share*now.Sub(last.looked).Seconds() && hasThreadIn(pid, running)
}
