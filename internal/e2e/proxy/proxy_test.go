// Package proxy tests `holdfast proxy` in front of real clusters. The drills with power cuts and
// partitions are in e2e/node.
package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

func connect(ctx context.Context, address, options string) (*pgconn.PgConn, error) {
	host, port, _ := net.SplitHostPort(address)
	return pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%s user=app dbname=app password=%s sslmode=require %s", host, port, clustertest.AppPassword, options))
}

func mustConnect(t testing.TB, address, options string) *pgconn.PgConn {
	t.Helper()
	conn, err := connect(t.Context(), address, options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Conn().Close() })
	return conn
}

// query returns the first value of the last statement.
func query(conn *pgconn.PgConn, sql string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), clustertest.Timeout)
	defer cancel()
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results[len(results)-1].Rows) == 0 {
		return "", err
	}
	return string(results[len(results)-1].Rows[0][0]), nil
}

func mustQuery(t testing.TB, conn *pgconn.PgConn, sql string) string {
	t.Helper()
	v, err := query(conn, sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return v
}

// once runs a statement on a new connection.
func once(address, options, sql string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), clustertest.Timeout)
	defer cancel()
	conn, err := connect(ctx, address, options)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx) //nolint:errcheck // the result is known
	return query(conn, sql)
}

func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return fmt.Sprint(err)
}

func awaitValue(c *clustertest.Cluster, address, options, sql, want string) {
	c.Eventually(sql+" = "+want, func() error {
		if got, err := once(address, options, sql); got != want {
			return fmt.Errorf("got %q, %v", got, err)
		}
		return nil
	})
}

// switchover retries refusals, which change nothing, and returns the command's warnings.
func switchover(c *clustertest.Cluster) (warnings string) {
	c.Eventually("a switchover", func() error {
		r := c.Node(c.AwaitHealthy().Primary).Run("switchover")
		warnings = r.Stderr
		if r.Code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
	return warnings
}

// TestProxy shares one cluster between its steps, to keep the default suite short.
func TestProxy(t *testing.T) {
	c := clustertest.Start(t, clustertest.Patient)
	direct, read := c.Address(), c.Address()
	file := c.IssueProxy("web")
	p := c.StartProxy(file, "--pool", "--direct-listen", direct, "--read-listen", read)
	mustQuery(t, mustConnect(t, direct, ""), "CREATE TABLE t (id int)")

	t.Run("unpooled", func(t *testing.T) { testUnpooled(t, direct) })
	t.Run("channel binding", func(t *testing.T) { testChannelBinding(t, c, p) })
	t.Run("cancel", func(t *testing.T) {
		awaitValue(c, read, "", "SELECT pg_is_in_recovery()", "t")
		for _, address := range []string{p.Listen, direct, read} {
			testCancel(t, address)
		}
	})
	t.Run("roles", func(t *testing.T) { testRoles(t, c, p) })
	t.Run("switchover", func(t *testing.T) { testSwitchover(t, c, p, direct) })
	t.Run("own backends", func(t *testing.T) { testOwnBackends(t, c, p) })
	t.Run("status and dsn", func(t *testing.T) {
		n := c.Standbys()[0]
		c.Await("the proxy in the status", func(s api.Status) bool { return len(s.Proxies) == 1 && s.Proxies[0].Problem == "" })
		for args, want := range map[string]string{"status": p.Listen, "proxy list": "web", "dsn --proxy --for django": "DISABLE_SERVER_SIDE_CURSORS",
			"dsn --for node": p.Listen, "dsn --direct --for libpq": direct, "dsn --proxy --replica --for pgx": read} {
			if out := n.MustRun(strings.Fields(args)...); !strings.Contains(out, want) {
				t.Errorf("%s does not show %s:\n%s", args, want, out)
			}
		}
	})
	t.Run("dsn follows the flags", func(t *testing.T) {
		for args, want := range map[string]string{"--direct --for libpq": direct, "--replica --for libpq": read, "--for libpq": p.Listen, "--for django": "DISABLE_SERVER_SIDE_CURSORS"} {
			if out, err := exec.Command(c.Binary, append([]string{"dsn", "--config", file}, strings.Fields(args)...)...).CombinedOutput(); !strings.Contains(string(out), want) || strings.Contains(string(out), "Warning") {
				t.Errorf("%s does not show %s: %v\n%s", args, want, err, out)
			}
		}
	})
	t.Run("pool", func(t *testing.T) { testPool(t, c) })
	t.Run("alert rules", func(t *testing.T) { testAlertRules(t, p) })
	t.Run("credential", func(t *testing.T) { testCredential(t, c, file) })
	t.Run("revoke", func(t *testing.T) {
		session := mustConnect(t, direct, "")
		c.Standbys()[0].MustRun("proxy", "revoke", "web")
		for range 2 {
			if code := p.Wait(); code != 4 || !strings.Contains(p.Log(), "revoked") {
				t.Errorf("exit code %d:\n%s", code, p.Log())
			}
			p.Start()
		}
		if _, err := query(session, "SELECT 1"); err == nil {
			t.Error("a session survived")
		}
	})
}

func testAlertRules(t *testing.T, p *clustertest.Proxy) {
	rules, _ := os.ReadFile("../../../packaging/monitoring/proxy-alerts.yml")
	metrics, _ := p.Get("/metrics")
	for _, name := range regexp.MustCompile(`holdfast_proxy_\w+`).FindAllString(string(rules), -1) {
		if !strings.Contains(metrics, "\n"+name+"{") {
			t.Errorf("the proxy has no metric %s", name)
		}
	}
	if out, err := exec.Command("promtool", "test", "rules", "testdata/alerts_test.yml").CombinedOutput(); errors.Is(err, exec.ErrNotFound) {
		t.Skip("promtool is missing: run `make deps-test`")
	} else if err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// testCredential: the file has no key, and the agent's other protocols need one.
func testCredential(t *testing.T, c *clustertest.Cluster, file string) {
	text, _ := os.ReadFile(file)
	conf, err := config.ParseProxy(file, text)
	if info, _ := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 || strings.Contains(string(text), "PRIVATE KEY") {
		t.Fatalf("mode %v: %v", info.Mode(), err)
	}
	client, _ := pki.ProxyClientTLS([]byte(conf.CA))
	for _, kind := range []byte{transport.Raft, transport.Messages, transport.Requests} {
		raw, err := net.Dial("tcp", conf.Agents[0])
		if err != nil {
			t.Fatal(err)
		}
		_, _ = raw.Write([]byte{kind})
		if _, err := tls.Client(raw, client).Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "certificate required") {
			t.Errorf("protocol %c: %v", kind, err)
		}
		_ = raw.Close()
	}
	for args, code := range map[string]int{"proxy issue web --out -": 4, "proxy issue other --out " + file: 4, "proxy issue Web": 1, "proxy revoke other": 1} {
		if r := c.Nodes[0].Run(strings.Fields(args)...); r.Code != code {
			t.Errorf("%s: %s", args, r)
		}
	}
}

// testChannelBinding uses the printed strings, and then puts a relay that ends TLS before the pool.
func testChannelBinding(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy) {
	c.Await("the proxy in the status", func(s api.Status) bool { return len(s.Proxies) == 1 })
	n := c.Primary()
	for _, flags := range []string{"", "--proxy", "--direct"} {
		dsn := strings.TrimSpace(n.MustRun(strings.Fields("dsn --for libpq " + flags)...))
		out, err := exec.CommandContext(t.Context(), filepath.Join(c.BinDir, "psql"), "-XAtc", "SELECT 1", dsn+"&password="+clustertest.AppPassword).CombinedOutput()
		if err != nil || !strings.Contains(dsn, "channel_binding=require") {
			t.Errorf("%s: %v: %s", dsn, err, out)
		}
	}
	mustConnect(t, p.Listen, "channel_binding=require")
	relay := relayWithOwnTLS(t, p.Listen)
	mustConnect(t, relay, "channel_binding=disable")
	if _, err := once(relay, "channel_binding=require", "SELECT 1"); sqlState(err) != "28000" {
		t.Errorf("a login through another certificate: %v", err)
	}
}

// relayWithOwnTLS returns the address of a relay to server that shows clients its own certificate.
func relayWithOwnTLS(t *testing.T, server string) string {
	pair, err := pki.SelfSigned(pki.Request{CommonName: "relay", Server: true, NotAfter: time.Now().Add(time.Hour)})
	if err != nil {
		t.Fatal(err)
	}
	cert, _ := tls.X509KeyPair(pair.CertPEM, pair.KeyPEM)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	relay := func(near net.Conn) {
		defer near.Close() //nolint:errcheck // the client reports a failure
		far, err := net.Dial("tcp", server)
		if err != nil {
			return
		}
		_, _ = io.CopyN(far, near, 8) // the request for TLS
		_, _ = io.CopyN(near, far, 1)
		front, back := tls.Server(near, &tls.Config{Certificates: []tls.Certificate{cert}}), tls.Client(far, &tls.Config{InsecureSkipVerify: true})
		go func() { _, _ = io.Copy(back, front); _ = far.Close() }()
		_, _ = io.Copy(front, back)
	}
	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			go relay(near)
		}
	}()
	return l.Addr().String()
}

func testUnpooled(t *testing.T, address string) {
	conn := mustConnect(t, address, "channel_binding=require")
	var rows, back strings.Builder
	for i := range 300_000 {
		fmt.Fprintln(&rows, i)
	}
	mustQuery(t, conn, "CREATE TEMP TABLE big (id int)")
	if _, err := conn.CopyFrom(t.Context(), strings.NewReader(rows.String()), "COPY big FROM STDIN"); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.CopyTo(t.Context(), &back, "COPY big TO STDOUT"); err != nil || back.String() != rows.String() {
		t.Errorf("COPY returned %d of %d bytes: %v", back.Len(), rows.Len(), err)
	}
	mustQuery(t, conn, "LISTEN news")
	mustQuery(t, mustConnect(t, address, ""), "NOTIFY news")
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Timeout)
	defer cancel()
	if err := conn.WaitForNotification(ctx); err != nil {
		t.Error(err)
	}
	if _, err := once(address, "password=wrong", "SELECT 1"); sqlState(err) != "28P01" {
		t.Errorf("a wrong password: %v", err)
	}
}

func testCancel(t *testing.T, address string) {
	conn := mustConnect(t, address, "")
	ended := make(chan error)
	go func() { _, err := query(conn, "SELECT pg_sleep(60)"); ended <- err }()
	for {
		select {
		case err := <-ended:
			if sqlState(err) != "57014" {
				t.Errorf("cancel through %s: %v", address, err)
			}
			return
		case <-time.After(50 * time.Millisecond):
			_ = conn.CancelRequest(t.Context()) // the first may come before the statement
		}
	}
}

func testRoles(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy) {
	const login = " LOGIN PASSWORD '" + clustertest.AppPassword + "'"
	const odd = `user='we"ird n'`
	c.Primary().Exec("postgres", "CREATE ROLE boss SUPERUSER"+login, "CREATE ROLE deputy IN ROLE boss"+login, "CREATE ROLE copier REPLICATION"+login,
		"CREATE ROLE expired VALID UNTIL '2000-01-01'"+login, `CREATE ROLE "we""ird n"`+login)
	awaitValue(c, p.Listen, odd, "SELECT current_user", `we"ird n`)
	for _, role := range []string{"boss", "deputy", "copier", "expired", "nobody"} {
		if _, err := once(p.Listen, "user="+role, "SELECT 1"); err == nil {
			t.Errorf("%s logged in through the pooler", role)
		}
	}
	c.Primary().Exec("postgres", `ALTER ROLE "we""ird n" PASSWORD 'changed'`)
	awaitValue(c, p.Listen, odd+" password=changed", "SELECT 1", "1")
	if _, err := once(p.Listen, odd, "SELECT 1"); err == nil {
		t.Error("the old password still works")
	}
}

func testSwitchover(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy, direct string) {
	var acked atomic.Int64
	var stop atomic.Bool
	var clients sync.WaitGroup
	for i := range 4 {
		conn := mustConnect(t, p.Listen, "")
		clients.Go(func() {
			for ; !stop.Load(); time.Sleep(20 * time.Millisecond) {
				const sql = "INSERT INTO t VALUES (1)"
				_, err := query(conn, sql)
				if i%2 == 1 && err == nil {
					acked.Add(1)
					_, err = once(p.Listen, "", sql)
				}
				if err != nil {
					t.Errorf("client %d: %v", i, err)
					return
				}
				acked.Add(1)
			}
		})
	}
	unpooled := mustConnect(t, direct, "")
	warnings := switchover(c)
	stop.Store(true)
	clients.Wait()
	if got, err := once(direct, "", "SELECT count(*) FROM t"); got != fmt.Sprint(acked.Load()) || warnings != "" {
		t.Errorf("%d writes acknowledged, %s stored (%v); warnings: %s", acked.Load(), got, err, warnings)
	}
	if _, err := query(unpooled, "SELECT 1"); err == nil {
		t.Error("a session on the former primary survived")
	}
}
