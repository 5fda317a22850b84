package archive_test

import (
	"fmt"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// BenchmarkDeltaRestore takes a full backup with holdfast and with pgBackRest's block increments, and
// restores it. Each round then updates 1 % of the restored rows, and goes back with restore --delta.
// The download includes the WAL. The rest is as in BenchmarkBackupRestore.
//
//	HOLDFAST_BENCH_MB=1024 go test ./internal/archive -run '^$' -bench DeltaRestore -benchtime 1x -timeout 2h
func BenchmarkDeltaRestore(b *testing.B) {
	p, gateway, newArchive, _ := benchServer(b)
	pages, _ := strconv.Atoi(p.sql("SELECT pg_relation_size('orders') / 8192"))
	const totalSQL = "SELECT sum(total) FROM orders"
	total := p.sql(totalSQL)
	for _, tool := range []struct {
		name    string
		prepare func() contender
	}{
		{"holdfast", func() contender { return benchHoldfast(p, gateway) }},
		{"pgbackrest", func() contender { return pgBackRest(p, "repo1-block=y\nbeta=y\n") }},
	} {
		b.Run(tool.name, func(b *testing.B) {
			p.t = b
			p.use(newArchive())
			c, dir := tool.prepare(), p.newPath()
			peakMemory(b, c.backup())
			peakMemory(b, c.restore(dir))
			r, sums := c.start(dir), map[string]float64{"ns/op": 0}
			for b.Loop() {
				for name, where := range map[string]string{"adjacent": fmt.Sprintf("ctid < '(%d,0)'", pages/100), "scattered": "random() < 0.01"} {
					r.sql("UPDATE orders SET total = total + 1 WHERE " + where)
					r.Stop()
					unix.Sync()
					began, before := time.Now(), benchDownloaded.Load()
					sums[name+"-peak-MB"] += peakMemory(b, withDelta(c.restore(dir)))
					r = c.start(dir)
					sums[name+"-s"] += time.Since(began).Seconds()
					sums[name+"-downloaded-MB"] += float64(benchDownloaded.Load()-before) / (1 << 20)
					equal(b, "total", r.sql(totalSQL), total)
				}
			}
			for unit, sum := range sums {
				b.ReportMetric(sum/float64(b.N), unit)
			}
		})
	}
}

func withDelta(restore *exec.Cmd) *exec.Cmd {
	if restore.Args[1] == "-c" { // a shell command
		restore.Args[2] += " --delta"
	} else {
		restore.Args = append(restore.Args, "--delta")
	}
	return restore
}
