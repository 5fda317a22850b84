package pg

import (
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/collector"
	"github.com/holdfast-db/holdfast/internal/lab/driver"
)

// BenchmarkLoad is the cost of one acked write to driver, collector and the
// scripted server together: cpu-µs/op counts all three, which run in this process.
func BenchmarkLoad(b *testing.B) {
	f := newFake(b, nil)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	c, err := collector.New(ln, token, filepath.Join(b.TempDir(), "h"), collector.Options{})
	if err != nil {
		b.Fatal(err)
	}
	cfg := testConfig(f.target())
	cfg.Collector, cfg.Writers, cfg.PayloadBytes = ln.Addr().String(), 8, 100
	done := make(chan error, 1)
	go func() { done <- driver.Run(b.Context(), cfg, Engine()) }()
	if err := c.WaitAcks(b.Context(), 1000); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	b.ResetTimer()
	cpu, start := cpuTime(b), c.Live().Acked
	if err := c.WaitAcks(b.Context(), start+b.N); err != nil {
		b.Fatal(err)
	}
	n := c.Live().Acked - start
	b.ReportMetric(float64((cpuTime(b)-cpu).Microseconds())/float64(n), "cpu-µs/op")
	b.ReportMetric(float64(n)/b.Elapsed().Seconds(), "acks/s")
	b.StopTimer()
	if err := c.Stop(b.Context()); err != nil {
		b.Fatal(err)
	}
	if err := <-done; err != nil {
		b.Fatal(err)
	}
}

func cpuTime(b *testing.B) time.Duration {
	var ru syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &ru); err != nil {
		b.Fatal(err)
	}
	return time.Duration(ru.Utime.Nano() + ru.Stime.Nano())
}

// BenchmarkSpeed measures the CPU time of the driver's process against a real Postgres. At 10,000
// writes per second the driver must need less than half a core, or it would distort its own results.
// If the machine does not reach that rate, the cost of one write is scaled up. Run it on a quiet
// machine with -benchtime 15s.
func BenchmarkSpeed(b *testing.B) {
	const maxCores = 0.5
	for _, name := range slices.Sorted(maps.Keys(rates)) {
		b.Run(name, func(b *testing.B) {
			underFullLoad(b, rates[name], func(c *collector.Collector, pid int) {
				before, driverCPU, collectorCPU := c.Live().Acked, processorTime(b, pid), cpuTime(b)
				for b.Loop() {
					if err := c.WaitAcks(within(b, patience), c.Live().Acked+targetRate); err != nil {
						b.Fatal(err)
					}
				}
				acked := float64(c.Live().Acked - before)
				perWrite := (processorTime(b, pid) - driverCPU).Seconds() / acked
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(acked/b.Elapsed().Seconds(), "acks/s")
				b.ReportMetric(perWrite*1e6, "driver-µs/write")
				b.ReportMetric((cpuTime(b)-collectorCPU).Seconds()*1e6/acked, "collector-µs/write")
				b.ReportMetric(perWrite*targetRate, "cores")
				if perWrite*targetRate >= maxCores {
					b.Errorf("%.2f of a core for %d writes/s, want under %.2f", perWrite*targetRate, targetRate, maxCores)
				}
			})
		})
	}
}

// processorTime is what a process has used so far, to 10 ms (proc(5)).
func processorTime(t testing.TB, pid int) time.Duration {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(b), ") ")
	var ticks int
	for _, f := range strings.Fields(rest)[11:13] { // user and system time
		n, err := strconv.Atoi(f)
		if err != nil {
			t.Fatal(err)
		}
		ticks += n
	}
	return time.Duration(ticks) * 10 * time.Millisecond
}
