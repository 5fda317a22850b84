package proxy

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// startOne returns a cluster of one member, and that member's own address.
func startOne(t *testing.T) (c *clustertest.Cluster, direct string) {
	testenv.SkipUnlessLong(t)
	c = clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	return c, net.JoinHostPort(c.Nodes[0].Host, fmt.Sprint(c.Port))
}

// lastErrors returns the SQLSTATEs that a session gets until it is closed.
func lastErrors(conn *pgconn.PgConn) (codes string) {
	_ = conn.Conn().SetDeadline(time.Now().Add(clustertest.Timeout))
	for {
		m, err := conn.Frontend().Receive()
		if err != nil {
			return codes
		} else if e, ok := m.(*pgproto3.ErrorResponse); ok {
			codes += e.Code
		}
	}
}

func TestPooledLoginsEqualDirect(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, direct := startOne(t)
	n, p := c.Nodes[0], c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "2")
	t.Run("default role", func(t *testing.T) {
		n.Exec("postgres", "CREATE ROLE own", "CREATE ROLE bob LOGIN IN ROLE own"+password, "ALTER ROLE bob IN DATABASE app SET role = own")
		awaitValue(c, p.Listen, "user=bob", "SELECT current_user", "own")
		mustConnect(t, p.Listen, "user=bob") // keeps the server connections
		for _, step := range [][2]string{{"REVOKE own FROM bob", "bob"}, {"GRANT own TO bob", "own"}, {"ALTER ROLE own RENAME TO former", "bob"}} {
			n.Exec("postgres", step[0])
			awaitValue(c, p.Listen, "user=bob", "SELECT current_user", step[1])
		}
	})
	t.Run("startup packet", func(t *testing.T) {
		long := strings.Repeat("r", 70)
		n.Exec("postgres", "CREATE ROLE "+long+" LOGIN"+password)
		awaitValue(c, p.Listen, "user="+long, "SELECT current_user", long[:63])
		name := "application_name=" + strings.Repeat("é", 50)
		expect(t, mustConnect(t, p.Listen, name), "SHOW application_name", mustQuery(t, mustConnect(t, direct, name), "SHOW application_name"))
		awaitValue(c, p.Listen, "options='-c statement_timeout=1'", "SHOW statement_timeout", "1ms")
		special := mustConnect(t, p.Listen, "options='-c ignore_system_indexes=on'") // only a login can set it
		for range 2 {
			free := occupy(t, p.Listen)
			occupy(t, p.Listen)()
			free()
			expect(t, special, "SHOW ignore_system_indexes", "on")
		}
	})
	t.Run("revoked functions", func(t *testing.T) {
		n.Exec("app", "REVOKE EXECUTE ON FUNCTION set_config, setseed FROM PUBLIC")
		c.Eventually("the change to reach new logins", func() error { // a backend knows the rights of its login
			n.Exec("postgres", "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = 'app'")
			_, err := once(p.Listen, "", "SELECT 1")
			return err
		})
		free := occupy(t, p.Listen)
		for _, set := range []string{`search_path = "$user", "a ""b", public`, "search_path = ''", `app.tenant = 'it''s \ é'`, "datestyle = sql, dmy", "timezone = -3", "work_mem = '7MB'"} {
			name, _, _ := strings.Cut(set, " =")
			steps := []string{"SET " + set, "SELECT coalesce(current_setting('" + name + "', true), '')"}
			if want, got := takeTurns(t, direct, steps), takeTurns(t, p.Listen, steps); got != want {
				t.Errorf("direct: %s\npooled: %s", want, got)
			}
		}
		free()
		n.Exec("app", "REVOKE EXECUTE ON FUNCTION pg_lock_status FROM PUBLIC")
		c.Eventually("a refusal", func() error {
			if _, err := once(p.Listen, "", "SELECT 1"); sqlState(err) != "42501" || !strings.Contains(err.Error(), "pg_lock_status; grant") {
				return fmt.Errorf("got %v", err)
			}
			return nil
		})
		if out := awaitStatus(c, "pg_lock_status"); !strings.Contains(out, "direct port") {
			t.Error(out)
		}
		n.Exec("app", "GRANT EXECUTE ON FUNCTION pg_lock_status, set_config TO PUBLIC")
		awaitValue(c, p.Listen, "", "SELECT 1", "1")
	})
	t.Run("pgbench prepares while it holds the pool", func(t *testing.T) {
		testenv.ToolsOnPath(t)
		script := filepath.Join(t.TempDir(), "script.sql")
		_ = os.WriteFile(script, []byte("BEGIN;\nSELECT 1;\nEND;\n"), 0o600)
		for _, threads := range []string{"1", "3"} {
			cmd := exec.CommandContext(t.Context(), "pgbench", "-n", "-M", "prepared", "-c", "12", "-j", threads, "-t", "5", "-f", script, "postgres://app@"+p.Listen+"/app")
			cmd.Env = append(os.Environ(), "PGPASSWORD="+clustertest.AppPassword)
			if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "processed: 60/60") {
				t.Errorf("%v\n%s", err, out)
			}
		}
		holders := []*pgconn.PgConn{mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, "")}
		for _, conn := range holders {
			mustQuery(t, conn, holdBackend)
		}
		third := mustConnect(t, p.Listen, "")
		if _, err := third.Prepare(t.Context(), "s", "SELECT nonsense", nil); sqlState(err) != "42703" {
			t.Errorf("a wrong statement: %v", err)
		}
		if _, err := third.Prepare(t.Context(), "s", "SELECT 7", nil); err != nil {
			t.Fatal(err)
		}
		mustQuery(t, holders[0], "COMMIT")
		if r := third.ExecPrepared(t.Context(), "s", nil, nil, nil).Read(); fmt.Sprintf("%s", r.Rows) != "[[7]]" {
			t.Errorf("%+v", r)
		}
	})
	t.Run("one last error", func(t *testing.T) {
		idle, timedOut := mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, "")
		mustQuery(t, timedOut, "BEGIN; SET LOCAL idle_in_transaction_session_timeout = 200")
		if got := lastErrors(timedOut); got != "25P03" {
			t.Errorf("after a timeout: %q", got)
		}
		_ = p.Process.Signal(syscall.SIGTERM)
		if got := lastErrors(idle); got != "57P01" {
			t.Errorf("when the proxy stops: %q", got)
		}
	})
}

func awaitStatus(c *clustertest.Cluster, want string) (out string) {
	c.Eventually(want+" in the status", func() error {
		if out = c.Nodes[0].Run("status").Stdout; !strings.Contains(out, want) {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	return out
}

// TestHealthBeforeAClientFails makes new clients or their writes impossible, and sends none.
func TestHealthBeforeAClientFails(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, direct := startOne(t)
	n, file, unpooled, dir := c.Nodes[0], c.IssueProxy("web"), c.Address(), t.TempDir()
	renew := func(life time.Duration) (expiry time.Time) {
		expiry = time.Now().Add(life).Truncate(time.Second)
		pair, err := pki.SelfSigned(pki.Request{CommonName: "db", Hosts: []string{"127.0.0.1"}, Server: true, NotBefore: time.Now().Add(-time.Hour), NotAfter: expiry})
		if err != nil || os.WriteFile(dir+"/key", pair.KeyPEM, 0o600) != nil || os.WriteFile(dir+"/cert", pair.CertPEM, 0o600) != nil {
			t.Fatal("cannot write the certificate", err)
		}
		return expiry
	}
	renew(time.Hour)
	text, _ := os.ReadFile(file)
	_ = os.WriteFile(file, fmt.Appendf(text, "pool_tls: {cert: %s/cert, key: %[1]s/key}\n", dir), 0o600)
	p := c.StartProxy(file, "--pool", "--pool-size", "1", "--hold-timeout", "3s", "--max-connections", "3", "--direct-listen", unpooled)

	renew(4 * time.Second)
	awaitProblem(c, p, "pool_tls certificate expired")
	awaitMetric(c, p, "certificate_expiry_timestamp_seconds", fmt.Sprint(float64(renew(time.Hour).Unix())))
	awaitValue(c, p.Listen, "sslmode=verify-full sslrootcert="+dir+"/cert", "SELECT 1", "1")
	p.AwaitHealthy()

	n.MustRun("config", "set", "default_transaction_read_only=on")
	awaitProblem(c, p, "writes fail on a: default_transaction_read_only is on")
	n.MustRun("config", "unset", "default_transaction_read_only")
	p.AwaitHealthy()

	for address, want := range map[string]string{p.Listen: "new pooled clients are refused", unpooled: "new unpooled clients are refused", direct: "has no free connection"} {
		var open []*pgconn.PgConn
		for len(open) < 3 || address == direct {
			conn, err := connect(t.Context(), address, "")
			if sqlState(err) == "53300" && address == direct {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			open = append(open, conn)
		}
		awaitProblem(c, p, want)
		for _, conn := range open {
			_ = conn.Close(t.Context())
		}
		p.AwaitHealthy()
	}

	holder := mustConnect(t, p.Listen, "")
	mustQuery(t, holder, "LISTEN news")
	if _, err := once(p.Listen, "", "SELECT 1"); sqlState(err) != "53300" {
		t.Fatalf("with a full pool: %v", err)
	}
	awaitProblem(c, p, "timed out")
	mustQuery(t, holder, "UNLISTEN *")
	mustQuery(t, holder, "SELECT 1") // the proxy frees the backend after its answer, and before the next statement
	if body, err := p.Get("/health"); err != nil {
		t.Errorf("just after the pool was freed: %s", body)
	}
}
