package proc

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/prometheus/procfs"
)

// Activity is what the scheduler knows of a process.
type Activity struct {
	Runnable bool // it runs or waits for a CPU
	Blocked  bool // it waits for a disk or for memory
	Asleep   bool // it waits for a timer, a signal or a socket
	// Faults counts page faults. Every fork causes some in the parent, which its CPU time is too coarse to show.
	Faults uint64
}

// ActivityOf returns the zero value for a process that has ended.
func ActivityOf(pid int) Activity {
	s, _ := parsed(pid, procfs.Proc.Stat)
	return Activity{Runnable: s.State == "R", Blocked: s.State == "D", Asleep: s.State == "S", Faults: uint64(s.MinFlt + s.MajFlt)}
}

// Waiting returns the runnable processes of a server, and counts those that are blocked.
func Waiting(dir string, postmaster int) (runnable []int, blocked int) {
	pids, listed := childPIDs(postmaster)
	if !listed {
		for _, p := range Children(dir, postmaster) {
			pids = append(pids, p.PID)
		}
	}
	for _, pid := range append(pids, postmaster) {
		if a := ActivityOf(pid); a.Runnable {
			runnable = append(runnable, pid)
		} else if a.Blocked {
			blocked++
		}
	}
	return runnable, blocked
}

var machineCPUs = sync.OnceValue(func() int {
	all, _ := filepath.Glob("/sys/devices/system/cpu/cpu[0-9]*")
	return len(all)
})

// Runnable returns how many threads on the machine run or wait for a CPU, or 0 if that is unknown.
func Runnable() (n int) {
	data, _ := os.ReadFile("/proc/loadavg")
	var average float64
	_, _ = fmt.Sscanf(string(data), "%f %f %f %d/", &average, &average, &average, &n)
	return n
}

// RunQueue is Runnable for each of the machine's CPUs.
func RunQueue() int {
	if machineCPUs() == 0 {
		return 0
	}
	return Runnable() / machineCPUs()
}

// BytesMovedBelow sums what the living descendants of a process have read and written, which
// includes their own children that have ended.
func BytesMovedBelow(ancestor int) (total int64) {
	children := map[int][]int{}
	for _, pid := range PIDs() {
		if p, _, ok := ReadStat(pid); ok {
			children[p.PPID] = append(children[p.PPID], pid)
		}
	}
	for queue := children[ancestor]; len(queue) > 0; queue = append(queue[1:], children[queue[0]]...) {
		counters, err := parsed(queue[0], procfs.Proc.IO)
		if err != nil { // this kernel does not count bytes, but a process that works touches new pages
			counters.RChar = ActivityOf(queue[0]).Faults * uint64(os.Getpagesize())
		}
		total += int64(counters.RChar + counters.WChar)
	}
	return total
}
