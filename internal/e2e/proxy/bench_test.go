package proxy

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// BenchmarkRelay compares the proxy with HAProxy in TCP mode, on SELECT 1 over TLS. The rounds
// alternate, and the figures are medians. Run it with -benchtime 1x.
func BenchmarkRelay(b *testing.B) {
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}})
	p := c.StartProxy(c.IssueProxy("web"))
	server, haproxyAddress, dir := net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.Port)), c.Address(), b.TempDir()
	_ = os.WriteFile(filepath.Join(dir, "select.sql"), []byte("SELECT 1"), 0o600)
	_ = os.WriteFile(filepath.Join(dir, "haproxy.cfg"), fmt.Appendf(nil,
		"global\n maxconn 100\nlisten pg\n mode tcp\n timeout connect 1s\n timeout client 1h\n timeout server 1h\n bind %s\n server a %s\n", haproxyAddress, server), 0o600)
	haproxy := exec.CommandContext(b.Context(), "/usr/sbin/haproxy", "-db", "-f", filepath.Join(dir, "haproxy.cfg"))
	if err := haproxy.Start(); err != nil {
		b.Skip(err)
	}
	b.Cleanup(func() { _ = haproxy.Wait() })
	awaitValue(c, haproxyAddress, "", "SELECT 1", "1")

	const rounds, queries = 9, 9600 // not a duration, which connecting could use up
	results := map[string][]float64{}
	for range rounds {
		for _, clients := range []int{1, 32} {
			for name, route := range map[string]struct {
				address string
				pid     int
			}{"proxy": {p.Listen, p.Process.Pid}, "haproxy": {haproxyAddress, haproxy.Process.Pid}} {
				before := stat(b, route.pid).CPUTime()
				count, tps := pgbench(b, c, route.address, filepath.Join(dir, "select.sql"), clients, queries)
				key := fmt.Sprintf("%s-%d-clients-", name, clients)
				results[key+"tps"] = append(results[key+"tps"], tps)
				results[key+"cpu-µs/query"] = append(results[key+"cpu-µs/query"], 1e6*(stat(b, route.pid).CPUTime()-before)/count)
			}
		}
	}
	reportMedians(b, results)
}

func stat(b *testing.B, pid int) procfs.ProcStat {
	process, _ := procfs.NewProc(pid)
	s, err := process.Stat()
	if err != nil {
		b.Fatal(err)
	}
	return s
}

// BenchmarkIdleConnections measures the proxy's memory with 5,000 relayed connections. So many
// backends would not fit on a small machine, so a listener takes over the port of a killed
// cluster's Postgres, to which the proxy goes on routing.
func BenchmarkIdleConnections(b *testing.B) {
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}})
	p := c.StartProxy(c.IssueProxy("web"))
	c.Nodes[0].Kill()
	server, err := net.Listen("tcp", net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.Port)))
	if err != nil {
		b.Fatal(err)
	}
	defer server.Close() //nolint:errcheck // a test's
	b.ReportMetric(float64(stat(b, p.Process.Pid).ResidentMemory())/1e6, "MB-before")
	sslRequest := []byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}
	for range 5000 {
		client, err := net.Dial("tcp", p.Listen)
		if err != nil {
			b.Fatal(err)
		}
		_, _ = client.Write(sslRequest)
		for n := 0; n == 0; { // the proxy's own probes send nothing
			backend, err := server.Accept()
			if err != nil {
				b.Fatal(err)
			}
			n, _ = io.ReadFull(backend, make([]byte, len(sslRequest)))
			b.Cleanup(func() { _, _ = client.Close(), backend.Close() })
		}
	}
	b.ReportMetric(float64(stat(b, p.Process.Pid).ResidentMemory())/1e6, "MB")
}

// BenchmarkIsolation measures what isolating sessions costs, on SELECT 1 over TLS with 20 server
// connections. With 64 clients nearly every transaction needs a reset. HOLDFAST_OTHER_BIN adds the
// pooled port of another holdfast. The rounds alternate, and the figures are medians. Run it with -benchtime 1x.
func BenchmarkIsolation(b *testing.B) {
	needPooler(b)
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}, InitFlags: patient.InitFlags})
	file, direct, script := c.IssueProxy("web"), c.Address(), filepath.Join(b.TempDir(), "select.sql")
	_ = os.WriteFile(script, []byte("SELECT 1"), 0o600)
	ports := map[string]string{"unpooled": direct, "isolated": c.StartProxy(file, "--pool", "--direct-listen", direct).Listen,
		"shared": c.StartProxy(file, "--pool", "--pool-sessions", "shared").Listen}
	if other := os.Getenv("HOLDFAST_OTHER_BIN"); other != "" {
		c.Binary = other
		ports["other"] = c.StartProxy(file, "--pool").Listen
	}
	const rounds, queries = 5, 6400
	results := map[string][]float64{}
	for range rounds {
		for _, clients := range []int{1, 64} {
			for name, address := range ports {
				c.Eventually("the previous round's connections to close", func() error {
					c.Nodes[0].Exec("postgres", "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'app'")
					_, err := once(address, "", "SELECT 1")
					return err
				})
				_, tps := pgbench(b, c, address, script, clients, queries)
				key := fmt.Sprintf("%s-%d-clients-tps", name, clients)
				results[key] = append(results[key], tps)
			}
		}
	}
	reportMedians(b, results)
}

// BenchmarkPooledPause measures the longest time without a write for one pooled client, while four
// more server connections are idle. In a failover the primary's host is killed. Run it with -benchtime 1x.
func BenchmarkPooledPause(b *testing.B) {
	needPooler(b)
	c := clustertest.Start(b, clustertest.Options{})
	if other := os.Getenv("HOLDFAST_OTHER_BIN"); other != "" {
		c.Binary = other
	}
	p := c.StartProxy(c.IssueProxy("web"), "--pool")
	mustQuery(b, mustConnect(b, p.Listen, ""), "CREATE TABLE t ()")
	results := map[string][]float64{}
	for range 5 {
		c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
		gap, failed := longestGap(b, p.Listen, func() { switchover(c) })
		if results["switchover-ms"] = append(results["switchover-ms"], gap); failed > 0 {
			b.Errorf("%d writes failed in a switchover", failed)
		}
		old := c.Node(c.Await("readiness", func(s api.Status) bool { return s.FailoverReady }).Primary)
		gap, _ = longestGap(b, p.Listen, func() { old.Kill(); c.Primary() })
		results["failover-ms"] = append(results["failover-ms"], gap)
		old.Start()
		c.AwaitHealthy()
	}
	reportMedians(b, results)
}

func longestGap(b *testing.B, address string, change func()) (ms float64, failed int) {
	var conns []*pgconn.PgConn
	for range 5 {
		conns = append(conns, mustConnect(b, address, ""))
		mustQuery(b, conns[len(conns)-1], "BEGIN")
	}
	for _, conn := range conns {
		mustQuery(b, conn, "COMMIT")
	}
	var changed atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		for conn, last, done := conns[0], time.Now(), false; !done && b.Context().Err() == nil; time.Sleep(2 * time.Millisecond) {
			over := changed.Load()
			if _, err := query(conn, "INSERT INTO t DEFAULT VALUES"); err == nil {
				ms, last, done = max(ms, time.Since(last).Seconds()*1000), time.Now(), over
			} else if next, err := connect(b.Context(), address, ""); err == nil {
				conn, failed = next, failed+1
			}
		}
	})
	change()
	changed.Store(true)
	writer.Wait()
	return ms, failed
}

func pgbench(b *testing.B, c *clustertest.Cluster, address, script string, clients, queries int) (count, tps float64) {
	out, err := exec.Command(filepath.Join(c.BinDir, "pgbench"), "-n", "-f", script, "-c", fmt.Sprint(clients), "-t", fmt.Sprint(queries/clients),
		"postgresql://app:"+clustertest.AppPassword+"@"+address+"/app?sslmode=require").CombinedOutput()
	found := regexp.MustCompile(`(?s)actually processed: (\d+).*tps = ([\d.]+)`).FindSubmatch(out)
	if found == nil || err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	count, _ = strconv.ParseFloat(string(found[1]), 64)
	tps, _ = strconv.ParseFloat(string(found[2]), 64)
	return count, tps
}

func reportMedians(b *testing.B, results map[string][]float64) {
	for unit, values := range results {
		slices.Sort(values)
		b.Logf("%s: %.0f", unit, values)
		b.ReportMetric(values[len(values)/2], unit)
	}
}
