package testenv

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// LimitCPU moves processes into a new cgroup with a CPU limit, as a pod has. It returns the
// cgroup's list of processes, to which others can be added.
func LimitCPU(t testing.TB, millicores int, pids ...int) (procs string) {
	t.Helper()
	parent, limit := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		parent, limit = "/sys/fs/cgroup", "cpu.max"
	}
	dir, err := os.MkdirTemp(parent, "holdfast-test-")
	if err != nil {
		SkipMissing(t, "cpu-cgroup", err.Error())
	}
	procs = filepath.Join(dir, "cgroup.procs")
	t.Cleanup(func() {
		for deadline := time.Now().Add(time.Minute); os.Remove(dir) != nil; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Errorf("cannot remove %s", dir)
				return
			}
			left, _ := os.ReadFile(procs)
			for pid := range strings.FieldsSeq(string(left)) {
				_ = os.WriteFile(filepath.Join(parent, "cgroup.procs"), []byte(pid), 0) // it may have ended
			}
		}
	})
	const periodMillis = 100
	if err := os.WriteFile(filepath.Join(dir, limit), []byte(strconv.Itoa(millicores*periodMillis)), 0); err != nil {
		SkipMissing(t, "cpu-cgroup", err.Error())
	}
	for _, pid := range pids {
		_ = os.WriteFile(procs, []byte(strconv.Itoa(pid)), 0) // it may have ended
	}
	return procs
}
