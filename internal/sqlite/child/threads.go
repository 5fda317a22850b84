package child

import (
	"slices"
	"time"

	"github.com/prometheus/procfs"
)

// The states of a thread, as /proc names them.
const (
	WaitsForHost = "D" // for the disk or for memory
	Running      = "R" // or waiting for a CPU
	Stopped      = "T" // by a signal
)

// HasThreadIn reports whether a thread of the process is in one of the states.
func HasThreadIn(pid int, states ...string) bool {
	threads, _ := procfs.AllThreads(pid)
	return slices.ContainsFunc(threads, func(thread procfs.Proc) bool {
		stat, _ := thread.Stat()
		return slices.Contains(states, stat.State)
	})
}

// CPUWatch tells a process that waits for a CPU from one that sleeps or spins.
type CPUWatch struct {
	looked time.Time
	used   float64 // seconds of CPU time until then
}

// Lacks reports whether the process wants to run, and has had almost no CPU time since the last call.
func (w *CPUWatch) Lacks(pid int, now time.Time) bool {
	const share = 0.05
	process, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	stat, _ := process.Stat()
	last := *w
	w.looked, w.used = now, stat.CPUTime()
	return w.used-last.used < share*now.Sub(last.looked).Seconds() && HasThreadIn(pid, Running)
}
