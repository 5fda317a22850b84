package proxy

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func awaitProblem(c *clustertest.Cluster, p *clustertest.Proxy, want string) {
	c.Eventually("the problem "+want, func() error {
		body, err := p.Get("/health")
		if status := c.Nodes[0].Run("status").Stdout; err == nil || !strings.Contains(body, want) || !strings.Contains(status, want) {
			return fmt.Errorf("%s\n%s", body, status)
		}
		return nil
	})
}

// TestFailingClientsAreNotGreen: the client, /health and the status all get the reason.
func TestFailingClientsAreNotGreen(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	n := c.Nodes[0]
	n.Exec("postgres", "CREATE ROLE boss SUPERUSER LOGIN"+password, "CREATE ROLE limited CONNECTION LIMIT 1 LOGIN"+password)
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "2", "--hold-timeout", "4s")

	holders := []*pgconn.PgConn{mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, "")}
	for _, conn := range holders {
		mustQuery(t, conn, holdBackend)
	}
	if _, err := once(p.Listen, "", "SELECT 1"); sqlState(err) != "53300" || !strings.Contains(err.Error(), "pool_size") {
		t.Errorf("with a full pool: %v", err)
	}
	awaitProblem(c, p, "pool_size is 2")
	awaitMetric(c, p, "pool_timeouts_total", "1")
	for _, conn := range holders {
		mustQuery(t, conn, "COMMIT")
		mustQuery(t, conn, "SELECT 1")
	}
	p.AwaitHealthy()

	unpooled := c.StartProxy(c.IssueProxy("jobs"))
	reject(n, "all")
	awaitProblem(c, unpooled, "pg_hba.conf rejects") // before any client has tried
	awaitRefusal := func(options, code, want string) {
		c.Eventually("a refusal", func() error {
			if _, err := once(p.Listen, options, "SELECT 1"); sqlState(err) != code || !strings.Contains(err.Error(), want) {
				return fmt.Errorf("got %v", err)
			}
			return nil
		})
	}
	awaitRefusal("", "28000", "pg_hba.conf rejects")
	awaitProblem(c, p, "pg_hba.conf rejects")
	mustQuery(t, holders[0], "SELECT 1")
	unpooled.Stop()
	reject(n, "")
	awaitValue(c, p.Listen, "", "SELECT 1", "1")
	p.AwaitHealthy()

	// Postgres allows fewer connections than pool_size, so the clients take turns.
	first, second := mustConnect(t, p.Listen, "user=limited"), mustConnect(t, p.Listen, "user=limited")
	backend := mustQuery(t, first, "BEGIN; SELECT pg_backend_pid()")
	turn := make(chan string)
	go func() { got, err := query(second, "SELECT pg_backend_pid()"); turn <- fmt.Sprint(got, err) }()
	awaitMetric(c, p, "pool_waiting", "1")
	mustQuery(t, first, "COMMIT")
	if <-turn != backend+"<nil>" {
		t.Error("the second client did not get the first one's connection")
	}
	var burst sync.WaitGroup
	for range 8 {
		burst.Go(func() {
			if _, err := once(p.Listen, "user=limited", "SELECT pg_sleep(0.02)"); err != nil {
				t.Errorf("in a burst beyond the role's limit: %v", err)
			}
		})
	}
	burst.Wait()
	n.Exec("postgres", "ALTER ROLE limited CONNECTION LIMIT 0")
	awaitRefusal("user=limited", "53300", "too many connections for role")
	c.Eventually("one role's limit to be shown, but not as the proxy's problem", func() error {
		if out := n.Run("status").Stdout; !strings.Contains(out, "too many connections for role") || strings.Contains(out, "UNHEALTHY") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	n.Exec("postgres", "ALTER ROLE app CONNECTION LIMIT 0") // now nobody is served
	awaitRefusal("", "53300", "too many connections for role")
	awaitProblem(c, p, "too many connections for role")
	n.Exec("postgres", "ALTER ROLE app CONNECTION LIMIT -1")
	awaitValue(c, p.Listen, "", "SELECT 1", "1")
	n.Exec("postgres", "ALTER ROLE limited CONNECTION LIMIT -1")
	awaitValue(c, p.Listen, "user=limited", "SELECT 1", "1")

	for options, code := range map[string]string{"user=boss": "28P01", "dbname=typo": "3D000", "options='-c work_mem=much'": "22023"} {
		if _, err := once(p.Listen, options, "SELECT 1"); sqlState(err) != code {
			t.Errorf("%s: %v", options, err)
		}
	}
	c.Eventually("the reasons in the status", func() error {
		if out := n.Run("status").Stdout; !strings.Contains(out, "only the direct port") || !strings.Contains(out, `"typo" does not exist`) || strings.Contains(out, "UNHEALTHY") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
}

// TestReadPortAvoidsAFullStandby uses up one standby's connections, and pauses the other's replay.
func TestReadPortAvoidsAFullStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	read := c.Address()
	c.StartProxy(c.IssueProxy("web"), "--read-listen", read)
	awaitValue(c, read, "", "SELECT pg_is_in_recovery()", "t")
	full := mustQuery(t, mustConnect(t, read, ""), "SELECT host(inet_server_addr())")
	for {
		conn, err := connect(t.Context(), net.JoinHostPort(full, fmt.Sprint(c.Port)), "")
		if sqlState(err) == "53300" {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context()) //nolint:errcheck // a test's
	}
	awaitValue(c, read, "", "SELECT pg_is_in_recovery() AND host(inet_server_addr()) <> '"+full+"'", "t")

	// The other standby stops replaying, far below max_lag. Only the primary is left.
	for _, n := range c.Standbys() {
		if n.Host != full {
			n.Exec("postgres", "SELECT pg_wal_replay_pause()")
		}
	}
	c.Primary().Exec("app", "CREATE TABLE unseen ()")
	awaitValue(c, read, "", "SELECT pg_is_in_recovery()", "f")
}

// TestSharedSessions: the option skips the reset, but clients keep their own settings and statements.
func TestSharedSessions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "2", "--pool-sessions", "shared")
	testProtocol(t, p)
	defer occupy(t, p.Listen)()
	first, second := mustConnect(t, p.Listen, "timezone=Asia/Tokyo"), mustConnect(t, p.Listen, "timezone=UTC")
	mustQuery(t, second, "SELECT 1") // see mustShare
	mustQuery(t, first, "SET work_mem = '7MB'")
	expect(t, second, "SELECT current_setting('work_mem') || current_setting('timezone')", "7MBUTC")
	if out := c.Nodes[0].MustRun("dsn", "--proxy", "--for", "rails"); !strings.Contains(out, "advisory_locks: false") {
		t.Error(out)
	}
}
