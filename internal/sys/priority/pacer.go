package priority

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Pacer holds one goroutine of a raised process to the CPU time that it would get without
// the precedence. Such work cannot simply run on threads of a lower priority: the Go runtime would
// wait for those, and stop every other goroutine meanwhile.
type Pacer struct {
	// Competitors returns how many supervised processes are runnable, and on how many CPUs.
	Competitors func() (runnable, cpus int)

	mu             sync.Mutex
	began          time.Time     // of the current turn
	used           time.Duration // by this process until then
	counted        time.Time
	runnable, cpus int
}

const (
	turn = 20 * time.Millisecond
	// maxPause keeps the work's connections from timing out.
	maxPause = 2 * time.Second
	recount  = 500 * time.Millisecond
)

// Yield pauses the callers if they have had more than their share. Call it every few milliseconds of work.
func (p *Pacer) Yield(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	elapsed := time.Since(p.began)
	if elapsed < turn {
		return
	}
	used := cpuTime() - p.used
	if time.Since(p.counted) > recount {
		p.runnable, p.cpus = p.Competitors()
		p.counted = time.Now()
	}
	if d := pause(used, elapsed, p.runnable, p.cpus); d > 0 {
		wait.Sleep(ctx, d)
	}
	p.began, p.used = time.Now(), cpuTime()
}

// pause returns how long to wait after a turn that used so much CPU time.
func pause(used, elapsed time.Duration, runnable, cpus int) time.Duration {
	if runnable < cpus { // there is a CPU to spare
		return 0
	}
	fair := used * time.Duration(runnable+1) / time.Duration(max(cpus, 1))
	return min(max(fair-elapsed, 0), maxPause)
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for bad arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
