// Package hostload samples how busy Postgres is, and lowers the priority of sessions that starve the agent.
package hostload

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// Watch samples how busy Postgres is.
type Watch struct {
	*pgenv.Env
	postmaster *postmaster.Postmaster

	pacer priority.Pacer

	mu        sync.Mutex
	last      cluster.Load
	sampledAt time.Time

	overflows  float64   // of the host's listen queues
	overflowAt time.Time // when that count was seen to grow
}

// New does no I/O.
func New(en *pgenv.Env, pm *postmaster.Postmaster) *Watch {
	lw := &Watch{Env: en, postmaster: pm}
	lw.pacer.Competitors = lw.competitors
	return lw
}

// cpuLimit is read before the agent changes it. The Go runtime derives it from a cgroup's CPU limit.
var cpuLimit = runtime.GOMAXPROCS(0)

// loadOf reads only /proc. It also returns the runnable processes.
func loadOf(dir string, postmaster int) (cluster.Load, []int) {
	runnable, blocked := proc.Waiting(dir, postmaster)
	l := cluster.Load{CPUs: cpuLimit, Runnable: len(runnable), Blocked: blocked, RunQueue: proc.RunQueue()}
	if allowed := new(unix.CPUSet); unix.SchedGetaffinity(postmaster, allowed) == nil {
		l.CPUs = min(l.CPUs, allowed.Count())
	}
	return l, runnable
}

// cpuBoundFor is how long a sample that found the CPUs short is reused. It reads a file for each
// process, which can take all the CPU time that the agent gets.
const cpuBoundFor = 3 * time.Second

// Sample returns the present load, or a recent one if the CPUs are short.
func (lw *Watch) Sample() cluster.Load {
	s := lw.postmaster.Current()
	if s == nil {
		return cluster.Load{}
	}
	lw.mu.Lock()
	defer lw.mu.Unlock()
	if lw.last.CPUBound() && time.Since(lw.sampledAt) < cpuBoundFor {
		return lw.last
	}
	lw.last, _ = loadOf(lw.DataDir, s.PID)
	lw.sampledAt = time.Now()
	if n, known := listenOverflows(); !known || n != lw.overflows {
		lw.overflows, lw.overflowAt = n, lw.sampledAt
	}
	lw.last.ListenQueuesFree = lw.sampledAt.Sub(lw.overflowAt) > overflowRemembered
	return lw.last
}

// overflowRemembered outlasts the pauses of clients whose connections were dropped.
const overflowRemembered = 10 * time.Second

// listenOverflows returns how many connections the kernel has dropped because a listen queue was full.
func listenOverflows() (n float64, known bool) {
	self, err := procfs.Self()
	if err != nil {
		return 0, false
	}
	stats, err := self.Netstat()
	if err != nil || stats.ListenOverflows == nil {
		return 0, false
	}
	return *stats.ListenOverflows, true
}

func (lw *Watch) competitors() (runnable, cpus int) {
	l := lw.Sample()
	return l.Runnable, max(l.CPUs, 1)
}

// Yield keeps the page check from using the agent's precedence over Postgres. It reports whether
// a process of Postgres wanted a CPU or the disk in the last sample, which the pacer keeps recent.
func (lw *Watch) Yield(ctx context.Context) (busy bool) {
	lw.pacer.Yield(ctx)
	lw.mu.Lock()
	defer lw.mu.Unlock()
	return lw.last.Runnable+lw.last.Blocked > 0
}
