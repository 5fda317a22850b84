package proxy

import (
	"errors"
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

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// BenchmarkRelay compares the proxy with HAProxy in TCP mode, on SELECT 1 over TLS. The rounds
// alternate, and the figures are medians. Run it with -benchtime 1x.
func BenchmarkRelay(b *testing.B) {
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}})
	p := c.StartProxy(c.IssueProxy("web"))
	haproxyAddress, haproxyPID := startHAProxy(b, c, net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.Port)))
	dir := b.TempDir()
	_ = os.WriteFile(filepath.Join(dir, "select.sql"), []byte("SELECT 1"), 0o600)

	const rounds, queries = 9, 9600 // not a duration, which connecting could use up
	results := map[string][]float64{}
	for range rounds {
		for _, clients := range []int{1, 32} {
			for name, route := range map[string]struct {
				address string
				pid     int
			}{"proxy": {p.Listen, p.Process.Pid}, "haproxy": {haproxyAddress, haproxyPID}} {
				before := stat(b, route.pid).CPUTime()
				count, tps := pgbench(b, c, route.address, clients, queries, "-f", filepath.Join(dir, "select.sql"))
				key := fmt.Sprintf("%s-%d-clients-", name, clients)
				results[key+"tps"] = append(results[key+"tps"], tps)
				results[key+"cpu-µs/query"] = append(results[key+"cpu-µs/query"], 1e6*(stat(b, route.pid).CPUTime()-before)/count)
			}
		}
	}
	reportMedians(b, results)
}

// startHAProxy runs HAProxy in TCP mode in front of a server.
func startHAProxy(b *testing.B, c *clustertest.Cluster, server string) (address string, pid int) {
	address, dir := c.Address(), b.TempDir()
	_ = os.WriteFile(filepath.Join(dir, "haproxy.cfg"), fmt.Appendf(nil,
		"global\n maxconn 100\nlisten pg\n mode tcp\n timeout connect 1s\n timeout client 1h\n timeout server 1h\n bind %s\n server a %s\n", address, server), 0o600)
	haproxy := exec.CommandContext(b.Context(), "/usr/sbin/haproxy", "-db", "-f", filepath.Join(dir, "haproxy.cfg"))
	if err := haproxy.Start(); err != nil {
		b.Skip(err)
	}
	b.Cleanup(func() { _ = haproxy.Wait() })
	awaitValue(c, address, "", "SELECT 1", "1")
	return address, haproxy.Process.Pid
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

// BenchmarkPool compares the pooled port with plain PgBouncer in transaction mode, on pgbench -S with
// TLS on both sides and 20 server connections. PgBouncer must be 1.21 or later for the prepared mode.
// HOLDFAST_OTHER_BIN adds the pooled port of another holdfast. The rounds alternate, and the figures
// are medians. Run it with -benchtime 1x.
func BenchmarkPool(b *testing.B) {
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	file, direct := c.IssueProxy("web"), c.Address()
	ports := map[string]string{"pgbouncer": startPgBouncer(b, c), "pooled": c.StartProxy(file, "--pool", "--pool-size", "20", "--direct-listen", direct).Listen}
	if other := os.Getenv("HOLDFAST_OTHER_BIN"); other != "" {
		c.Binary = other
		ports["other"] = c.StartProxy(file, "--pool", "--pool-size", "20").Listen
	}
	if out, err := exec.Command(filepath.Join(c.BinDir, "pgbench"), "-i", "-q", appURL(direct)).CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	const rounds, queries = 5, 64000 // enough to outweigh the logins of a round's first hand-overs
	results := map[string][]float64{}
	for range rounds {
		for _, mode := range []string{"simple", "prepared"} {
			for _, clients := range []int{8, 64} {
				prefix, tps := fmt.Sprintf("%s-%d-clients-", mode, clients), map[string]float64{}
				for name, address := range ports {
					_, tps[name] = pgbench(b, c, address, clients, queries, "-S", "-M", mode)
					results[prefix+name+"-tps"] = append(results[prefix+name+"-tps"], tps[name])
				}
				results[prefix+"%"] = append(results[prefix+"%"], 100*tps["pooled"]/tps["pgbouncer"])
			}
		}
	}
	reportMedians(b, results)
}

// startPgBouncer returns the address of the pgbouncer on PATH, which leads to the first member.
func startPgBouncer(b *testing.B, c *clustertest.Cluster) (address string) {
	dir, err := os.MkdirTemp("", "pgbouncer") // it runs as nobody, who cannot enter b.TempDir
	pair, certErr := pki.SelfSigned(pki.Request{CommonName: "db", Hosts: []string{"127.0.0.1"}, Server: true, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)})
	if err = errors.Join(err, certErr, os.Chmod(dir, 0o755)); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = os.RemoveAll(dir) })
	address = c.Address()
	host, port, _ := net.SplitHostPort(address)
	ini := fmt.Sprintf("[databases]\napp = host=%s port=%d\n[pgbouncer]\nlisten_addr = %s\nlisten_port = %s\nunix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users\n"+
		"pool_mode = transaction\ndefault_pool_size = 20\nmax_prepared_statements = 200\nserver_tls_sslmode = require\n"+
		"client_tls_sslmode = require\nclient_tls_key_file = key\nclient_tls_cert_file = cert\n", c.Nodes[0].Host, c.Port, host, port)
	for name, text := range map[string]string{"ini": ini, "users": `"app" "` + clustertest.AppPassword + `"`, "key": string(pair.KeyPEM), "cert": string(pair.CertPEM)} {
		_ = os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644)
	}
	cmd := exec.CommandContext(b.Context(), "pgbouncer", "ini")
	cmd.Dir = dir
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--user", "nobody")
	}
	if err := cmd.Start(); err != nil {
		b.Skip(err)
	}
	b.Cleanup(func() { _ = cmd.Wait() })
	awaitValue(c, address, "", "SELECT 1", "1")
	return address
}

// BenchmarkPooledPause measures the longest time without a write for one pooled client, while four
// more server connections are idle. In a failover the primary's host is killed. Run it with -benchtime 1x.
func BenchmarkPooledPause(b *testing.B) {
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
		results["switchover-ms"] = append(results["switchover-ms"], gap)
		if failed > 0 {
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
		mustQuery(b, conns[len(conns)-1], holdBackend)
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

func appURL(address string) string {
	return "postgresql://app:" + clustertest.AppPassword + "@" + address + "/app?sslmode=require"
}

func pgbench(b *testing.B, c *clustertest.Cluster, address string, clients, queries int, flags ...string) (count, tps float64) {
	flags = append(flags, "-n", "-c", fmt.Sprint(clients), "-t", fmt.Sprint(queries/clients), appURL(address))
	out, err := exec.Command(filepath.Join(c.BinDir, "pgbench"), flags...).CombinedOutput()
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
