package instance

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// loadWatch samples how busy Postgres is, and keeps it below the agent's priority.
type loadWatch struct {
	*env
	postmaster *postmaster

	pacer    priority.Pacer
	sweeping atomic.Bool
}

// cpuLimit is read before the agent changes it. The Go runtime derives it from a cgroup's CPU limit.
var cpuLimit = runtime.GOMAXPROCS(0)

// sample reads only /proc.
func (lw *loadWatch) sample() cluster.Load {
	s := lw.postmaster.current()
	if s == nil {
		return cluster.Load{}
	}
	runnable, blocked := proc.Waiting(lw.cfg.DataDir, s.PID)
	l := cluster.Load{CPUs: cpuLimit, Runnable: len(runnable), Blocked: blocked, RunQueue: proc.RunQueue()}
	if allowed := new(unix.CPUSet); unix.SchedGetaffinity(s.PID, allowed) == nil {
		l.CPUs = min(l.CPUs, allowed.Count())
	}
	if levels, raised := priority.Current(); raised && !levels.OwnGroup && l.Runnable >= sweepAbove*l.CPUs && lw.sweeping.CompareAndSwap(false, true) {
		go func() {
			defer lw.sweeping.Store(false)
			lw.lowerGroups(runnable)
		}()
	}
	return l
}

// sweepAbove is the number of runnable processes for each CPU at which their autogroups are lowered.
const sweepAbove = 8

// lowerGroups is for an agent whose own autogroup could not be raised. Each backend begins a session, so
// it gets an autogroup of full weight, whatever nice value it inherits.
func (lw *loadWatch) lowerGroups(runnable []int) {
	const allowedEvery = 110 * time.Millisecond
	for _, pid := range runnable {
		p := proc.Process{PID: pid, Title: proc.Title(pid)}
		if !isClient(p) && !proc.IsAuxiliary(p.Title, "parallel worker") {
			continue
		}
		if !priority.LowerGroup(pid) && wait.Sleep(lw.ctx, allowedEvery) {
			priority.LowerGroup(pid)
		}
	}
}

func (lw *loadWatch) competitors() (runnable, cpus int) {
	l := lw.sample()
	return l.Runnable, max(l.CPUs, 1)
}

// lowerServer takes a managed server below the agent. The postmaster keeps the agent's protection from
// the OOM killer. It comes first, so that new children inherit its nice value.
func lowerServer(dir string, postmaster int) {
	levels, raised := priority.Current()
	if !raised {
		return
	}
	priority.Lower(postmaster, priority.Level{Nice: levels.Supervised.Nice, OOMScore: levels.Own.OOMScore})
	for _, child := range proc.Children(dir, postmaster) {
		priority.Lower(child.PID, levels.Supervised)
	}
}

// overloadedPatience multiplies the agent's timeouts for its own sessions on an overloaded host.
// Giving up and logging in again would only add to the load.
const overloadedPatience = 10

// patiently returns a timeout for the host's present load.
func (en *env) patiently(d time.Duration) time.Duration {
	if en.overloaded.Load() {
		return overloadedPatience * d
	}
	return d
}

// SetVerdicts passes on how the core judges the probes.
func (i *Instance) SetVerdicts(v cluster.View) {
	i.overloaded.Store(v.Overloaded)
	i.prober.failing.Store(v.ProbeFails)
}

// BusySessions names the sessions that were active during the last overload, or returns "".
func (i *Instance) BusySessions() string {
	if text := i.busySessions.Load(); text != nil {
		return *text
	}
	return ""
}

// Yield keeps a backup, a verification or a page check from using the agent's precedence over Postgres.
func (i *Instance) Yield(ctx context.Context) { i.hostLoad.pacer.Yield(ctx) }
