package hostload

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file is what the guard process does about load. It has no Instance.

// WatchBusyPrimary returns a function that reports whether Postgres was short of CPUs when it was
// first asked, and all of the members' present WAL senders still run. An election ends some of them.
// A sample now would count the backends that an agent's death has just woken.
func WatchBusyPrimary(dataDir string) func() bool {
	dir := fileops.ResolveSymlinks(dataDir)
	senders := slices.DeleteFunc(proc.InDataDir(dir), func(p proc.Process) bool {
		return !proc.IsAuxiliary(p.Title, "walsender "+pgname.RoleReplication+" ") || !strings.Contains(p.Title, " streaming ")
	})
	cpuBound := sync.OnceValue(func() bool {
		load, _ := loadOf(dir, senders[0].PPID)
		return load.CPUBound()
	})
	return func() bool {
		return len(senders) > 0 && cpuBound() && !slices.ContainsFunc(senders, func(p proc.Process) bool { return !p.Alive() })
	}
}

// lowerAbove is the number of runnable processes for each CPU at which their autogroups are lowered.
const lowerAbove = 8

// LowerBusySessions runs until ctx ends. Each backend begins a session, so it gets an autogroup of full
// weight, whatever nice value it inherits. An agent that could not raise its own would be too starved
// to lower them.
func LowerBusySessions(ctx context.Context, dataDir string) {
	var postmaster proc.Process
	for dir := fileops.ResolveSymlinks(dataDir); pulse.Sleep(ctx, time.Second); {
		if proc.Runnable() < lowerAbove {
			continue
		}
		if !postmaster.Alive() {
			all := proc.InDataDir(dir)
			i := slices.IndexFunc(all, proc.Process.IsPostmaster)
			if i < 0 {
				continue
			}
			postmaster = all[i]
		}
		load, runnable := loadOf(dir, postmaster.PID)
		if limit := lowerAbove * load.CPUs; load.Runnable >= limit && staysAbove(ctx, limit, proc.Runnable) {
			lowerSessions(ctx, runnable)
		}
	}
}

// staysAbove tells an overload from a burst, such as the commits that one reply of a standby releases.
// A session stays lowered, and lowered sessions queue for a CPU, so one mistake would soon lower them all.
func staysAbove(ctx context.Context, limit int, runnable func() int) bool {
	const samples, apart = 5, 10 * time.Millisecond
	for range samples {
		if !wait.Sleep(ctx, apart) || runnable() < limit {
			return false
		}
	}
	return true
}

func lowerSessions(ctx context.Context, pids []int) {
	const allowedEvery = 105 * time.Millisecond
	for _, pid := range pids {
		p := proc.Process{PID: pid, Title: proc.Title(pid)}
		if !postmaster.IsClient(p) && !proc.IsAuxiliary(p.Title, "parallel worker") {
			continue
		}
		if !priority.LowerGroup(pid) && wait.Sleep(ctx, allowedEvery) {
			priority.LowerGroup(pid)
		}
	}
}
