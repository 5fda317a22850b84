package undo

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// BenchmarkUndo undoes a deletion from a small table, in the database of BenchmarkRollback.
//
//	HOLDFAST_BENCH_MB=5120 HOLDFAST_DISK=1 go test ./internal/e2e/undo -run '^$' -bench Undo -benchtime 1x -timeout 1h
//
// HOLDFAST_BENCH_ROWS replaces the 1,000 rows.
func BenchmarkUndo(b *testing.B) {
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv("HOLDFAST_BENCH_MB"), "100"))
	if err != nil {
		b.Fatal(err)
	}
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}, InitFlags: []string{"--archive", b.TempDir()}})
	run := func(program string, args ...string) string {
		out, err := exec.CommandContext(b.Context(), program, args...).CombinedOutput()
		if err != nil {
			b.Fatalf("%v: %s", err, out)
		}
		return string(out)
	}
	pgbench := filepath.Join(c.BinDir, "pgbench")
	run(pgbench, "-i", "-s", strconv.Itoa(max(megabytes/15, 1)), "-I", "dtGvp", c.Primary().AppDSN())
	run(filepath.Join(c.BinDir, "psql"), "-Xc", "CREATE TABLE orders (id int PRIMARY KEY, body text); INSERT INTO orders SELECT i, md5(i::text) FROM generate_series(1, "+
		cmp.Or(os.Getenv("HOLDFAST_BENCH_ROWS"), "1000")+") i", c.Primary().AppDSN())
	c.AwaitHealthy()
	c.Primary().MustRun("backup", "create")
	load := c.StartLoad()
	run(pgbench, "-n", "-c", "4", "-T", "30", c.Primary().AppDSN())
	xid := c.Primary().Exec(clustertest.AppUser, "DELETE FROM public.orders; SELECT txid_current()")

	began, done := time.Now(), make(chan clustertest.Result)
	go func() { done <- c.Primary().Run("undo", xid, "--yes") }()
	var diskMB, workerKB float64
	for result := (*clustertest.Result)(nil); result == nil; wait.Sleep(b.Context(), 200*time.Millisecond) {
		var disk, worker float64
		_, _ = fmt.Sscan(run("sh", "-c", `du -cms /var/tmp/holdfast-undo-* 2>/dev/null | tail -1 | cut -f1; ps -eo rss,args | awk '$3 == "node-undo" { print $1 }'`), &disk, &worker)
		diskMB, workerKB = max(diskMB, disk), max(workerKB, worker)
		select {
		case r := <-done:
			result = &r
			b.ReportMetric(time.Since(began).Seconds(), "s-command")
			b.Log(r)
			if !strings.Contains(r.Stdout, "Undid transaction") {
				b.FailNow()
			}
		default:
		}
	}
	load.Stop()
	b.ReportMetric(load.Acks().LongestGap(began).Seconds(), "s-longest-gap")
	b.ReportMetric(diskMB, "MB-disk")
	b.ReportMetric(workerKB/1024, "MB-worker")
}
