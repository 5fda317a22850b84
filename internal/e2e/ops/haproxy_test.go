package ops

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// startHAProxy runs the shipped configuration with the cluster's addresses and returns its ports.
func startHAProxy(t *testing.T, c *clustertest.Cluster, program string) (write, read int) {
	write, read = testenv.Port(t), testenv.Port(t)
	edits := []string{":5000", fmt.Sprint(":", write), ":5001", fmt.Sprint(":", read), "7480", strconv.Itoa(c.HTTPPort), "user haproxy", "", "group haproxy", ""}
	for i, n := range c.Nodes {
		edits = append(edits, fmt.Sprintf("10.0.0.%d:5432", i+1), fmt.Sprint(n.Host, ":", c.Port))
	}
	text := strings.NewReplacer(edits...).Replace(fileText(t, monitoringDir+"haproxy.cfg"))
	for _, address := range captures(`(?m)^ +(?:server \w+|bind) (\S+)`, text) {
		if !strings.HasPrefix(address, "127.") {
			t.Fatalf("%s was not replaced by a loopback address", address)
		}
	}
	cmd := exec.CommandContext(t.Context(), program, "-db", "-dW", "-f", writeText(t, filepath.Join(c.Dir, "haproxy.cfg"), text))
	cmd.Stderr = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return write, read
}

// awaitRoute waits until five connections in a row reach one of the nodes, and returns the last.
func awaitRoute(t *testing.T, c *clustertest.Cluster, port int, nodes ...*clustertest.Node) (conn *pgx.Conn) {
	t.Helper()
	var hosts []string
	for _, n := range nodes {
		hosts = append(hosts, n.Host)
	}
	hangUp := func() {
		if conn != nil {
			_ = conn.Close(context.Background())
		}
	}
	t.Cleanup(hangUp)
	c.Eventually(fmt.Sprint("a route to ", hosts), func() (err error) {
		for range 5 {
			hangUp()
			if conn, err = pgx.Connect(t.Context(), fmt.Sprintf("%s host=127.0.0.1 port=%d connect_timeout=2", nodes[0].AppDSN(), port)); err != nil {
				return err
			}
			if err := conn.QueryRow(t.Context(), "SELECT WHERE host(inet_server_addr()) = ANY ($1)", hosts).Scan(); err != nil {
				return err
			}
		}
		return nil
	})
	return conn
}

func TestHAProxyThroughFailover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	program, err := exec.LookPath("/usr/sbin/haproxy")
	if err != nil {
		t.Skip("HAProxy is missing: run `make deps-test`")
	}
	c := clustertest.Start(t, clustertest.Options{})
	write, read := startHAProxy(t, c, program)
	old, standbys := c.Primary(), c.Standbys()
	awaitRoute(t, c, read, standbys...)
	session := awaitRoute(t, c, write, old)
	if _, err := session.Exec(t.Context(), "CREATE TABLE t AS SELECT 1 AS n"); err != nil {
		t.Fatal(err)
	}

	old.Signal(syscall.SIGSTOP) // like a power cut, it closes no connection
	frozen := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Timeout)
	defer cancel()
	if err := session.Ping(ctx); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("HAProxy did not close the session on the frozen primary: %v", err)
	}
	tag, err := awaitRoute(t, c, write, standbys...).Exec(ctx, "UPDATE t SET n = 2")
	if err != nil || tag.RowsAffected() != 1 {
		t.Errorf("write after the failover: %s, %v", tag, err)
	}
	t.Logf("wrote again after %s", time.Since(frozen).Round(time.Millisecond))

	old.Signal(syscall.SIGCONT)
	awaitRoute(t, c, write, standbys...)
	c.AwaitHealthy()
	primary := c.Primary()
	for _, n := range c.Standbys() {
		primary.MustRun("fence", n.Name)
	}
	awaitRoute(t, c, read, primary)
}
