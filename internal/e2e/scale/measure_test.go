// Package scale measures each command at a usual size and at ten times that.
package scale

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// command is one run of a program.
type command struct {
	args  []string
	env   []string
	codes []int // the exit codes that are expected besides 0
	// await waits for work that goes on after the program has ended. It may be nil.
	await func()
}

// measure runs c as a benchmark. It reports the CPU time of all processes that the test has started,
// which includes agents and Postgres, and the peak memory of the program.
func measure(b *testing.B, name string, c command) {
	b.Run(name, func(b *testing.B) {
		before := descendantsCPU()
		var peak int64
		for b.Loop() {
			var output strings.Builder
			cmd := exec.CommandContext(b.Context(), c.args[0], c.args[1:]...)
			cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", append(os.Environ(), c.env...), &output, &output
			err := cmd.Run()
			if err != nil && !slices.Contains(c.codes, cmd.ProcessState.ExitCode()) {
				b.Fatalf("%s: %v: %.2000s", c.args[1:], err, output.String())
			}
			peak = max(peak, cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)
			if c.await != nil {
				c.await()
			}
		}
		b.ReportMetric((descendantsCPU()-before).Seconds()/float64(b.N), "cpu-s")
		b.ReportMetric(float64(peak>>10), "MB")
	})
}

// descendantsCPU returns the CPU time of this process's descendants, whether they run or have ended.
func descendantsCPU() time.Duration {
	const tick = 10 * time.Millisecond
	children, used := map[int][]int{}, map[int]time.Duration{}
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		stat, err := os.ReadFile(file)
		if err != nil {
			continue // it has just ended
		}
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		parent, _ := strconv.Atoi(fields[1])
		children[parent] = append(children[parent], pid)
		for _, field := range fields[11:15] { // utime, stime, cutime and cstime
			ticks, _ := strconv.Atoi(field)
			used[pid] += time.Duration(ticks) * tick
		}
	}
	var ended syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_CHILDREN, &ended) // it fails only for invalid arguments
	sum := time.Duration(ended.Utime.Nano() + ended.Stime.Nano())
	for queue := children[os.Getpid()]; len(queue) > 0; queue = append(queue[1:], children[queue[0]]...) {
		sum += used[queue[0]]
	}
	return sum
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
