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
	"testing"

	"github.com/prometheus/procfs"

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
				out, err := exec.Command(filepath.Join(c.BinDir, "pgbench"), "-n", "-f", filepath.Join(dir, "select.sql"), "-c", fmt.Sprint(clients), "-t", fmt.Sprint(queries/clients),
					"postgresql://app:"+clustertest.AppPassword+"@"+route.address+"/app?sslmode=require").CombinedOutput()
				found := regexp.MustCompile(`(?s)actually processed: (\d+).*tps = ([\d.]+)`).FindSubmatch(out)
				if found == nil {
					b.Fatalf("%v\n%s", err, out)
				}
				count, _ := strconv.ParseFloat(string(found[1]), 64)
				tps, _ := strconv.ParseFloat(string(found[2]), 64)
				key := fmt.Sprintf("%s-%d-clients-", name, clients)
				results[key+"tps"] = append(results[key+"tps"], tps)
				results[key+"cpu-µs/query"] = append(results[key+"cpu-µs/query"], 1e6*(stat(b, route.pid).CPUTime()-before)/count)
			}
		}
	}
	for unit, values := range results {
		slices.Sort(values)
		b.Logf("%s: %.0f", unit, values)
		b.ReportMetric(values[rounds/2], unit)
	}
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
