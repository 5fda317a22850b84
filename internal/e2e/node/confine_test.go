package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// processes returns the IDs of all processes on a host.
func (c *trio) processes(host int) (pids []int) {
	namespace, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", c.procs[host].Pid()))
	if err != nil {
		c.t.Fatal(err)
	}
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		if other, _ := os.Readlink(dir + "/ns/pid"); other == namespace {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			pids = append(pids, pid)
		}
	}
	return pids
}

// separateCPUs gives the given hosts one CPU, and the other hosts another.
func (c *trio) separateCPUs(hosts []int) {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil || allowed.Count() < 2 {
		testenv.SkipMissing(c.t, "second-cpu", "the hosts need CPUs of their own")
	}
	var cpus []int
	for cpu := 0; len(cpus) < 2; cpu++ {
		if allowed.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	for host := range c.hosts {
		c.pin(host, cpus[1])
	}
	for _, host := range hosts {
		c.pin(host, cpus[0])
	}
}

func (c *trio) pin(host, cpu int) {
	var set unix.CPUSet
	set.Set(cpu)
	for _, pid := range c.processes(host) {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		for _, thread := range threads {
			tid, _ := strconv.Atoi(thread.Name())
			_ = unix.SchedSetaffinity(tid, &set) // it may have ended
		}
	}
}
