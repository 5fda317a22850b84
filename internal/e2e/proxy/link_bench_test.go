package proxy

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// linkDelay and the relay's own time add up to a round trip of about 0.5 ms.
const linkDelay = 420 * time.Microsecond

// BenchmarkPoolTransactions runs BEGIN, one UPDATE and COMMIT through the pooled port, through PgBouncer and
// directly. pgbench and both poolers share a host that is 0.5 ms from the server. The rounds alternate,
// and the figures are medians. Run it as root, with -benchtime 1x.
func BenchmarkPoolTransactions(b *testing.B) {
	c := clustertest.Start(b, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	file, server, dir := c.IssueProxy("web"), net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.Port)), b.TempDir()
	c.Nodes[0].Exec("postgres", "ALTER ROLE app SET synchronous_commit = off")
	if out, err := exec.Command(filepath.Join(c.BinDir, "pgbench"), "-i", "-q", appURL(server)).CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	ping, update := filepath.Join(dir, "ping.sql"), filepath.Join(dir, "update.sql")
	_ = os.WriteFile(ping, []byte("SELECT 1"), 0o600)
	_ = os.WriteFile(update, []byte("\\set id random(1, 100000)\nBEGIN;\nUPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :id;\nCOMMIT;\n"), 0o600)
	_, near := pgbench(b, c, server, 1, 2000, "-f", ping)

	defer moveAway(b, server, net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.AgentPort)))()
	_, far := pgbench(b, c, server, 1, 2000, "-f", ping)
	b.ReportMetric(1e3/far-1e3/near, "link-ms")
	ports := map[string]string{"direct": server, "pgbouncer": startPgBouncer(b, c), "pooled": c.NewProxy(file, "--pool", "--pool-size", "20").Listen}
	awaitValue(c, ports["pooled"], "", "SELECT 1", "1")
	results := map[string][]float64{}
	for range 5 {
		for _, clients := range []int{1, 8} {
			prefix, tps := fmt.Sprint(clients, "-clients-"), map[string]float64{}
			for name, address := range ports {
				_, tps[name] = pgbench(b, c, address, clients, 400*clients, "-f", update)
				results[prefix+name+"-tps"] = append(results[prefix+name+"-tps"], tps[name])
			}
			for _, peer := range []string{"direct", "pgbouncer"} {
				results[prefix+"%-of-"+peer] = append(results[prefix+"%-of-"+peer], 100*tps["pooled"]/tps[peer])
			}
		}
	}
	reportMedians(b, results)
}

// moveAway puts this goroutine, and the processes that it starts, into a new network namespace.
// There the loopback addresses lead to their originals, through a relay that adds linkDelay.
func moveAway(b *testing.B, addresses ...string) (moveBack func()) {
	runtime.LockOSThread() // a failure leaves it locked, so that the thread ends with the goroutine
	home, err := netns.Get()
	if err == nil {
		err = unix.Unshare(unix.CLONE_NEWNET)
	}
	if err != nil {
		b.Skip("make a network namespace: ", err)
	}
	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
		b.Fatal(err)
	}
	for _, address := range addresses {
		listener, err := net.Listen("tcp", address)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = listener.Close() })
		go func() {
			for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
				go relaySlowly(client, address)
			}
		}()
	}
	return func() {
		if err := errors.Join(netns.Set(home), home.Close()); err != nil {
			b.Fatal(err)
		}
		runtime.UnlockOSThread()
	}
}

// relaySlowly delays each request. It uses a timerfd, because Go's own timers can be a millisecond late.
func relaySlowly(client net.Conn, address string) {
	defer client.Close() //nolint:errcheck // a test's
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer server.Close() //nolint:errcheck // a test's
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return
	}
	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close() //nolint:errcheck // a test's
	go func() { _, _ = io.Copy(struct{ io.Writer }{client}, struct{ io.Reader }{server}); _ = client.Close() }()
	request, expirations := make([]byte, 1<<16), make([]byte, 8)
	for n, err := client.Read(request); err == nil; n, err = client.Read(request) {
		_ = unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(linkDelay))}, nil)
		_, _ = timer.Read(expirations)
		_, _ = server.Write(request[:n])
	}
}
