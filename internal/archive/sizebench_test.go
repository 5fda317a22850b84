package archive_test

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

// BenchmarkSize runs each operation once on a large database. The backups start with a cold cache.
// Between the full and the incremental one, 1 % of the pages of each of the table's files are updated.
// pgBackRest uses block increments. The rest is as in BenchmarkBackupRestore.
// It needs 2.4 times the database's size on disk, and 3.2 times for the repair.
func BenchmarkSize(b *testing.B) {
	p, gateway, newArchive, rows := benchServer(b)
	pages, _ := strconv.Atoi(p.sql("SELECT pg_relation_size('orders') / 8192"))
	backUpTwice := func(b *testing.B, c contender, round int) {
		evict(b, p.Data)
		timed(b, "full", c.backup())
		p.sql(append(updates(pages, round), "CHECKPOINT")...)
		evict(b, p.Data)
		timed(b, "incremental", c.increment())
		unix.Sync()
		began, dir := time.Now(), p.newPath()
		b.ReportMetric(peakMemory(b, c.restore(dir)), "restore-MB")
		r := c.start(dir)
		b.ReportMetric(time.Since(began).Seconds(), "restore-s")
		equal(b, "rows", r.sql("SELECT count(*) FROM orders"), rows)
		r.Kill()
		check(b, os.RemoveAll(dir))
		b.ReportMetric(storedMB(b, p.store, ""), "stored-MB")
		b.ReportMetric(float64(pages)/128, "database-MB")
	}
	freeDisk := func(b *testing.B) {
		check(b, p.store.Bucket.Delete(b.Context(), buckettest.Keys(b, p.store.Bucket, "")...))
	}

	b.Run("holdfast", func(b *testing.B) {
		p.t = b
		p.use(newArchive())
		own := benchHoldfast(p, gateway)
		p.sql("ALTER SYSTEM SET wal_keep_size = '2GB'", "SELECT pg_reload_conf()")
		backUpTwice(b, own, 0)
		o := p.options
		timed(b, "verify", exec.Command(testbin.Build(b), "backup", "verify", "--from", p.store.URL(), "--scratch", p.mkdir(), "--jobs", "2",
			"--endpoint", o.Endpoint, "--ca-file", o.CAFile, "--credentials-file", o.CredentialsFile))
		evict(b, p.Data) // no backup through the replication protocol can be faster than this
		timed(b, "pg_basebackup", p.shellCommand(fmt.Sprintf("%s/pg_basebackup -d '%s' -Ft -D - -X none -c fast >/dev/null", p.install.BinDir, p.DSN())))
		p.stopShipping()
		p.sql("ALTER SYSTEM RESET wal_keep_size", "SELECT pg_reload_conf()")
		freeDisk(b)
	})
	b.Run("pgbackrest", func(b *testing.B) {
		p.t = b
		p.use(newArchive())
		backUpTwice(b, pgBackRest(p, blockIncrements), 1)
		freeDisk(b)
	})

	p.t = b
	p.sql("ALTER SYSTEM RESET ALL")
	p.Stop()
	p.configure(p.Data, "archive_mode=off", "archive_command=''")
	c := clustertest.New(b, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--profile", "patient"}})
	primary := c.Nodes[0]
	check(b, os.Rename(p.Data, primary.DataDir()))
	c.Bootstrap()
	b.Run("page-check", func(b *testing.B) {
		timed(b, "command", exec.Command(c.Binary, "pages", "check", "--rate", "10GB", "--config", primary.ConfigFile()))
		b.ReportMetric(primary.PeakMemory(), "agent-MB")
	})
	b.Run("repair", func(b *testing.B) { measureRepair(b, c, updates(pages, 2)) })
}

// updates changes 1 % of the pages in each file of the table, and other ones in each round.
func updates(pages, round int) []string { return updatesOf(pages, 100, round) }

func updatesOf(pages, oneIn, round int) (statements []string) {
	const filePages = 131072
	for first := 0; first < pages; first += filePages {
		n := min(filePages, pages-first) / oneIn
		statements = append(statements, fmt.Sprintf("UPDATE public.orders SET total = total + 1 WHERE ctid >= '(%d,0)' AND ctid < '(%d,0)'", first+round*n, first+(round+1)*n))
	}
	return statements
}

// evict takes the files of a data directory out of the page cache.
func evict(b *testing.B, data string) {
	unix.Sync()
	out, err := exec.Command("find", data+"/base", "-type", "f", "-size", "+1M", "-exec", "dd", "if={}", "iflag=nocache", "count=0", "status=none", ";").CombinedOutput()
	if err != nil || len(out) > 0 {
		b.Fatalf("evict %s: %v: %s", data, err, out)
	}
}

func timed(b *testing.B, name string, cmd *exec.Cmd) {
	unix.Sync()
	began := time.Now()
	b.ReportMetric(peakMemory(b, cmd), name+"-MB")
	b.ReportMetric(time.Since(began).Seconds(), name+"-s")
}

// measureRepair clones a standby, lets it miss the statements, and repairs it. Each ends when the directory is installed.
func measureRepair(b *testing.B, c *clustertest.Cluster, statements []string) {
	primary, began := c.Nodes[0], time.Now()
	n := c.StartJoin(c.AddNode("b").Name)
	installed := func(former string) float64 {
		for slices.Contains([]string{former, ""}, n.Incarnation()) {
			time.Sleep(20 * time.Millisecond)
			if time.Since(began) > time.Hour {
				b.Fatal("the rebuild has not ended")
			}
		}
		return time.Since(began).Seconds()
	}
	b.ReportMetric(installed(""), "clone-s")
	c.AwaitMembers("a", "b")
	primary.MustRun("fence", n.Name)
	for _, statement := range statements {
		primary.Exec("postgres", statement)
	}
	unix.Sync()
	former := n.Incarnation()
	began = time.Now()
	peakMemory(b, exec.Command(c.Binary, "reinit", n.Name, "--config", primary.ConfigFile()))
	primary.Run("unfence", n.Name)
	b.ReportMetric(installed(former), "repair-s")
	b.ReportMetric(n.PeakMemory(), "standby-MB")
	b.ReportMetric(primary.PeakMemory(), "source-MB")
	log, err := os.ReadFile(n.LogFile())
	check(b, err)
	if !strings.Contains(string(log), "repaired the data directory") {
		b.Errorf("the standby was not repaired:\n%s", log)
	}
}
