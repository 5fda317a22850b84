package sqlite

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
)

const (
	idleSettle = 40 * time.Second // for the first compactions and the steady state
	idleWindow = time.Minute
)

// BenchmarkIdleDatabases measures what two hosts with idle databases take, and the time from a power cut until the standby accepts writes.
// Plain Litestream replicates the same files without a standby.
func BenchmarkIdleDatabases(b *testing.B) {
	for _, count := range []int{1, 100, 1000} {
		b.Run(fmt.Sprint("holdfast/", count), func(b *testing.B) {
			f := onS3For(b).fleet(fourFiles[:min(count, 2)]...).idle()
			first := f.add().insert("a").addTenants(count - 1)
			f.launch(first).healthy()
			second := f.launch(f.add())
			f.ready()
			reportIdle(b, slices.Concat(first.processes(), second.processes()))
			began := time.Now()
			f.powerCut(first)
			second.answers("/primary", http.StatusOK, "")
			b.ReportMetric(time.Since(began).Seconds(), "failover-s")
		})
		b.Run(fmt.Sprint("litestream/", count), func(b *testing.B) {
			h := onS3For(b).host().insert("a").addTenants(count - 1)
			url := h.url + "?forcePathStyle=true&region=us-east-1&endpoint=" + h.endpoint
			config := filepath.Join(b.TempDir(), "litestream.yml")
			h.check(os.WriteFile(config, fmt.Appendf(nil, "dbs:\n- dir: %q\n  pattern: '*.db'\n  replica:\n    url: %q\n", filepath.Dir(h.db), url), 0o600))
			cmd := exec.CommandContext(b.Context(), h.litestream, "replicate", "-no-expand-env", "-config", config)
			cmd.Env = h.env
			h.check(cmd.Start())
			b.Cleanup(func() { _ = cmd.Wait() })
			reportIdle(b, []int{cmd.Process.Pid})
		})
	}
}

// reportIdle leaves the application out. Memory is the proportional set size, in which a shared page counts once.
func reportIdle(b *testing.B, pids []int) {
	time.Sleep(idleSettle)
	var processes []procfs.Proc
	for _, pid := range pids {
		p, _ := procfs.NewProc(pid)
		if name, err := p.Comm(); err == nil && name != "sleep" {
			processes = append(processes, p)
		}
	}
	before := cpuTime(processes)
	for b.Loop() {
		time.Sleep(idleWindow)
	}
	b.ReportMetric(100*(cpuTime(processes)-before).Seconds()/b.Elapsed().Seconds(), "CPU-%")
	var bytes uint64
	for _, p := range processes {
		memory, err := p.ProcSMapsRollup()
		if err != nil {
			b.Fatal(err)
		}
		bytes += memory.Pss
	}
	b.ReportMetric(float64(bytes)/1e6, "MB")
	b.ReportMetric(float64(len(processes)), "processes")
}

// cpuTime reads the scheduler's count, because clock ticks miss short wake-ups.
func cpuTime(processes []procfs.Proc) (total time.Duration) {
	for _, p := range processes {
		threads, _ := filepath.Glob(fmt.Sprint("/proc/", p.PID, "/task/*/schedstat"))
		for _, thread := range threads {
			text, _ := os.ReadFile(thread) // the thread may have ended
			first, _, _ := strings.Cut(string(text), " ")
			nanoseconds, _ := strconv.ParseInt(first, 10, 64)
			total += time.Duration(nanoseconds)
		}
	}
	return total
}
