package fuse_test

import (
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"
)

func itoa(n int64) string { return strconv.FormatInt(n, 10) }

// aligned is a buffer for direct I/O.
func aligned(n int) []byte {
	b := make([]byte, n+4096)
	off := 4096 - int(uintptr(unsafe.Pointer(&b[0]))%4096)
	return b[off : off+n]
}

// directReads reads blocks from many threads for a while, and returns how many
// came back and in what time.
func directReads(t *testing.T, path string, size, threads int, d time.Duration) (int64, time.Duration) {
	t.Helper()
	var count atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for range threads {
		f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
		must(t, err)
		wg.Go(func() {
			defer f.Close()
			b := aligned(size)
			for i := 0; time.Since(began) < d; i++ {
				if _, err := f.ReadAt(b, int64(i%4*size)); err != nil {
					t.Error(err)
					return
				}
				count.Add(1)
			}
		})
	}
	wg.Wait()
	return count.Load(), time.Since(began)
}

// large makes a file whose blocks are on the disk and not dirty.
func large(t *testing.T, d *daemon, bytes int) string {
	t.Helper()
	must(t, os.WriteFile(d.path("large"), make([]byte, bytes), 0o644))
	d.fsync("large")
	return d.path("large")
}

// readsNear reads for a second and compares bytes or operations per second with a limit.
func readsNear(t *testing.T, what, path string, size, threads int, unit, want float64) {
	t.Helper()
	rateNear(t, what, want, func() float64 {
		n, took := directReads(t, path, size, threads, time.Second)
		return float64(n) * unit / took.Seconds()
	})
}

// rateNear compares a rate with a limit. More than the limit is an error at once;
// a busy machine can make it less, so that has several tries.
func rateNear(t *testing.T, what string, want float64, measure func() float64) {
	t.Helper()
	const within = 0.15
	var got float64
	for range 6 {
		got = measure()
		if got > want*(1+within) {
			break
		}
		if got >= want*(1-within) {
			return
		}
	}
	t.Errorf("%s: %.0f, want %.0f within %.0f %%", what, got, want, 100*within)
}

// TestLimitsAreKept measures what a small volume lets through.
func TestLimitsAreKept(t *testing.T) {
	d := mount(t, "null", "lose-all")
	path := large(t, d, 1<<20)
	d.set(map[string]string{"iops": "400"})
	before, err := d.Stats(d.ctx())
	must(t, err)
	n, _ := directReads(t, path, 4096, 8, time.Second)
	stats, err := d.Stats(d.ctx())
	must(t, err)
	if got := stats["io_operations"] - before["io_operations"]; got != float64(n) {
		t.Errorf("the disk counted %.0f operations of %d", got, n)
	}
	if stats["throttled_ms"] < 1000 {
		t.Errorf("8 threads waited for %.0f ms of a second together", stats["throttled_ms"])
	}
	readsNear(t, "reads per second at 400 IOPS", path, 4096, 8, 1, 400)
	d.set(map[string]string{"iops": "0", "mbps": "8"})
	readsNear(t, "bytes per second at 8 MB/s", path, 256<<10, 2, 256<<10, 8e6)
}

// TestCreditIsSpent lets a burst go by at its own rate, and then the plateau.
func TestCreditIsSpent(t *testing.T) {
	d := mount(t, "null", "lose-all")
	path := large(t, d, 1<<20)
	rate := 0.0
	for range tries { // a busy machine is slower
		d.set(map[string]string{"iops": "0", "iops_burst": "0", "iops_credit": "0"})
		d.set(map[string]string{"iops": "100", "iops_burst": "1000", "iops_credit": "500"}) // all of it there again
		n, took := directReads(t, path, 4096, 8, 400*time.Millisecond)
		if rate = float64(n) / took.Seconds(); rate >= 250 {
			break
		}
	}
	if rate > 1150 || rate < 250 {
		t.Errorf("%.0f reads per second on credit, want up to 1000", rate)
	}
	for spent := false; !spent; {
		_, _ = directReads(t, path, 4096, 8, 200*time.Millisecond)
		stats, err := d.Stats(d.ctx())
		must(t, err)
		spent = stats["iops_credit"] < 20 // some comes back until the counters are read
	}
	rateNear(t, "reads per second without credit", 100, func() float64 {
		// Credit comes back whenever nobody reads. The pause stands for a busy machine.
		time.Sleep(200 * time.Millisecond)
		began := time.Now()
		stats, err := d.Stats(d.ctx())
		must(t, err)
		n, _ := directReads(t, path, 4096, 8, time.Second)
		return (float64(n) - stats["iops_credit"]) / time.Since(began).Seconds()
	})
}

// TestParallelCap holds reads of 100 ms each to two at once: so long that a busy machine
// adds little to them.
func TestParallelCap(t *testing.T) {
	d := mount(t, "null", "lose-all")
	path := large(t, d, 1<<20)
	d.set(map[string]string{"read_ms": "100", "parallel": "2"})
	readsNear(t, "reads per second, two at once of 100 ms", path, 4096, 8, 1, 20)
	stats, err := d.Stats(d.ctx())
	must(t, err)
	if stats["queued_ms"] < 1000 {
		t.Errorf("reads waited for a slot for %.0f ms", stats["queued_ms"])
	}
}

// TestCutEndsWhatWaitsForTokens cuts while requests owe seconds of tokens.
func TestCutEndsWhatWaitsForTokens(t *testing.T) {
	d := mount(t, "null", "lose-all")
	path := large(t, d, 1<<20)
	d.set(map[string]string{"iops": "0.05", "parallel": "1"})
	f, err := os.OpenFile(path, os.O_RDWR|syscall.O_DIRECT, 0)
	must(t, err)
	defer f.Close()
	var reads []chan error
	for range 3 {
		reads = append(reads, start(func() error {
			_, err := f.ReadAt(aligned(4096), 0)
			return err
		}))
	}
	for _, r := range reads[1:] {
		waits(t, "a read", r)
	}
	_, err = d.Cut(d.ctx())
	must(t, err)
	for _, r := range reads[1:] {
		ends(t, "a read", r, syscall.EIO)
	}
}
