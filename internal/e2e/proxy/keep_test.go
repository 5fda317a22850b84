package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// testOwnBackends needs a pool with room for everybody.
func testOwnBackends(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy) {
	own, other := mustConnect(t, p.Listen, "options='-c app.tenant=7'"), mustConnect(t, p.Listen, "")
	mustQuery(t, other, "CREATE TABLE numbered (id serial)")
	for id := range 3 {
		mustQuery(t, own, "INSERT INTO numbered DEFAULT VALUES")
		mustQuery(t, other, "SELECT 1")
		expect(t, own, "SELECT lastval()", fmt.Sprint(id+1))
	}
	expect(t, own, "SET app.tenant = 8; RESET app.tenant; SHOW app.tenant", "7")
	expect(t, own, "SELECT pg_backend_pid()", fmt.Sprint(own.PID()))
	expect(t, other, fmt.Sprint("SELECT query FROM pg_stat_activity WHERE pid = ", own.PID()), "SELECT pg_backend_pid()")

	ended := make(chan error)
	go func() { _, err := query(own, "INSERT INTO numbered SELECT 0 FROM pg_sleep(60)"); ended <- err }()
	awaitValue(c, p.Listen, "", fmt.Sprint("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND pid = ", own.PID()), "t")
	if err := <-ended; sqlState(err) != "57014" {
		t.Errorf("after pg_cancel_backend: %v", err)
	}
	mustQuery(t, other, fmt.Sprint("SELECT pg_terminate_backend(", own.PID(), ", 30000)"))
	if _, err := query(own, "SELECT 1"); sqlState(err) != "57P01" {
		t.Errorf("after pg_terminate_backend: %v", err)
	}
}

// TestPoolBudget runs pools without a pool_size on a server with the default max_connections.
func TestPoolBudget(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, direct := startOne(t)
	n, file := c.Nodes[0], c.IssueProxy("web")
	p := c.StartProxy(file, "--pool")
	const backends = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"
	t.Run("listeners and pg_dump", func(t *testing.T) {
		for i := range 25 {
			mustQuery(t, mustConnect(t, p.Listen, ""), fmt.Sprintf("LISTEN news; CREATE TABLE t%d ()", i))
		}
		if out, err := exec.Command(filepath.Join(c.BinDir, "pg_dump"), "-j5", "-Fd", "-f", t.TempDir(), appURL(p.Listen)).CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
	awaitMetric(c, p, "pool_pinned", "0")
	budget := func(p *clustertest.Proxy) int {
		text, _ := p.Get("/metrics")
		_, value, _ := strings.Cut(text, `pool_budget{cluster="test"} `)
		n, _ := strconv.Atoi(strings.Fields(value)[0])
		return n
	}
	alone := budget(p)
	if limit, _ := strconv.Atoi(n.Exec("postgres", "SHOW max_connections")); alone < limit/2 || alone > limit*4/5 {
		t.Fatalf("a budget of %d with max_connections = %d", alone, limit)
	}
	t.Run("bursts in many databases", func(t *testing.T) {
		databases := alone/14 + 3
		for i := range databases {
			n.Exec("postgres", fmt.Sprint("CREATE DATABASE burst", i))
			var burst []*pgconn.PgConn
			for range 14 {
				burst = append(burst, mustConnect(t, p.Listen, fmt.Sprint("dbname=burst", i)))
				mustQuery(t, burst[len(burst)-1], holdBackend)
			}
			for _, conn := range burst {
				mustQuery(t, conn, "COMMIT")
			}
			for _, conn := range burst[1:] {
				defer conn.Close(context.Background()) //nolint:errcheck // a test's
			}
			if open, _ := strconv.Atoi(n.Exec("postgres", backends)); open > alone {
				t.Errorf("%d backends with a budget of %d", open, alone)
			}
			if _, err := once(direct, "", "SELECT 1"); err != nil {
				t.Errorf("a direct login: %v", err)
			}
		}
	})
	awaitValue(c, direct, "", backends, "1")
	t.Run("direct sessions take most", func(t *testing.T) {
		for range alone {
			mustConnect(t, direct, "")
		}
		var pooled []*pgconn.PgConn
		for range alone / 2 {
			pooled = append(pooled, mustConnect(t, p.Listen, ""))
		}
		for _, conn := range pooled {
			mustQuery(t, conn, "SELECT 1")
		}
		mustConnect(t, direct, "")
	})
	second := c.StartProxy(file, "--pool")
	c.Eventually("two pools to share the budget", func() error {
		_, err := once(second.Listen, "", "SELECT 1")
		if a, b := budget(p), budget(second); err != nil || a != b || a+b > alone || a+b < alone-4 {
			return fmt.Errorf("%d and %d, after %d: %v", a, b, alone, err)
		}
		return nil
	})
}

// TestPoolFindsStateInTheCatalog creates each piece of code directly, just before a client runs it and
// loses its backend.
func TestPoolFindsStateInTheCatalog(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, pooled, direct := startPoolOfOne(t)
	dba := mustConnect(t, direct, "")
	const function = "CREATE FUNCTION set_tenant(id int) RETURNS text LANGUAGE "
	const plain = function + "sql AS $$ SELECT set_config('app.tenant', id::text, false) $$; "
	for name, steps := range map[string][2]string{
		"function":    {plain, "SELECT set_tenant(1)"},
		"SET":         {function + "plpgsql AS $$ BEGIN -- update tenant\n SET app.tenant = 1; RETURN ''; END $$", `SELECT * FROM public."set_tenant"(1)`},
		"dynamic SQL": {function + "plpgsql AS $$ BEGIN EXECUTE format('SET app.tenant = %L', id); RETURN ''; END $$", "SELECT SET_TENANT(1)"},
		"SQL body":    {function + "sql RETURN set_config('app.tenant', id::text, false)", "SELECT set_tenant(1)"},
		"name from call": {"CREATE FUNCTION put(key text) RETURNS text LANGUAGE sql AS $$ SELECT set_config(key, '1', false) $$; " +
			"CREATE TABLE t (); CREATE POLICY own ON t USING (current_setting('app.tenant') = '1')", "SELECT put('app.tenant')"},
		"caller":   {plain + "CREATE FUNCTION log_in() RETURNS text LANGUAGE sql AS 'SELECT set_tenant(1)'", "SELECT log_in()"},
		"view":     {plain + "CREATE VIEW inside AS SELECT set_tenant(1); CREATE VIEW outside AS TABLE inside", "TABLE outside"},
		"default":  {plain + "CREATE TABLE t (a text DEFAULT set_tenant(1))", "INSERT INTO t DEFAULT VALUES"},
		"built-in": {"CREATE FUNCTION f() RETURNS int RETURN 1; CREATE TABLE t (a text DEFAULT set_config('app.tenant', '1', false))", "INSERT INTO t DEFAULT VALUES"},
		"trigger": {"CREATE TABLE t (); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN SET app.tenant = 1; RETURN NULL; END $$; " +
			"CREATE TRIGGER t AFTER INSERT ON t EXECUTE FUNCTION f()", "INSERT INTO t DEFAULT VALUES"},
	} {
		t.Run(name, func(t *testing.T) {
			mustQuery(t, dba, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
			own, other := mustShare(t, pooled, "")
			mustQuery(t, dba, steps[0])
			mustQuery(t, own, steps[1])
			const tenant = "SELECT coalesce(current_setting('app.tenant', true), '')"
			expect(t, other, tenant, "")
			expect(t, own, tenant, "1")
		})
	}
	t.Run("lock in a new view", func(t *testing.T) {
		mustQuery(t, dba, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
		own, other := mustShare(t, pooled, "")
		mustQuery(t, dba, "CREATE VIEW v AS SELECT pg_try_advisory_lock(3)")
		mustQuery(t, own, "TABLE v")
		if _, err := query(other, "SELECT 1"); sqlState(err) != "53300" {
			t.Errorf("the only backend is pinned, but another client got %v", err)
		}
		expect(t, own, "SELECT pg_advisory_unlock(3)", "t")
	})
	t.Run("no trace", func(t *testing.T) { testNoTrace(t, c, pooled) })
}

// testNoTrace: changes of clients add a few entries to pg_stat_statements, and none for each value or change.
func testNoTrace(t *testing.T, c *clustertest.Cluster, pooled string) {
	n := c.Nodes[0]
	n.MustRun("config", "set", "shared_preload_libraries=pg_stat_statements")
	n.MustRun("restart")
	c.Primary().Exec("app", "CREATE EXTENSION pg_stat_statements", "CREATE EXTENSION pgcrypto", `CREATE EXTENSION "uuid-ossp"`, "CREATE EXTENSION pg_trgm",
		"CREATE TABLE t (id uuid DEFAULT uuid_generate_v4(), at timestamptz); GRANT ALL ON t TO app",
		"CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE t SET at = now(); RETURN NULL; END $$",
		"CREATE TRIGGER t AFTER INSERT ON t EXECUTE FUNCTION touch()")
	own, other := mustShare(t, pooled, "")
	n.Exec("app", "SELECT pg_stat_statements_reset()")
	for range 50 {
		mustQuery(t, own, "INSERT INTO t DEFAULT VALUES")
		mustQuery(t, other, "SELECT 1")
	}
	if got := n.Exec("app", "SELECT count(*) FROM pg_stat_statements WHERE query LIKE '%pg_show_all_settings%' AND userid = 'app'::regrole"); got != "0" {
		t.Error("sessions that could hold nothing were inspected")
	}
	for i := range 100 {
		mustQuery(t, own, fmt.Sprintf("SELECT set_config('app.tenant', '%d', false)", i))
		mustQuery(t, other, "SELECT 1")
	}
	if got, _ := strconv.Atoi(n.Exec("app", "SELECT count(*) FROM pg_stat_statements WHERE userid = 'app'::regrole")); got > 20 {
		t.Errorf("%d entries", got)
	}
}

// TestDrainsKeepTheirPromise takes each kind of session through a refused switchover, and then through a real one.
func TestDrainsKeepTheirPromise(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	p := c.StartProxy(c.IssueProxy("web"), "--pool")
	listener, locker, tenant, fresh := mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, "")
	c.Primary().Exec("app", "CREATE TABLE t (); GRANT ALL ON t TO app", "CREATE FUNCTION take() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(1)'",
		"CREATE FUNCTION set_tenant() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', '1', false) $$")
	guard, migration, web := mustConnect(t, p.Listen, "application_name=migrate"), mustConnect(t, p.Listen, "application_name=migrate"), mustConnect(t, p.Listen, "application_name=web")
	mustQuery(t, guard, "SELECT pg_advisory_lock(9)")
	mustQuery(t, listener, "LISTEN news")
	mustQuery(t, locker, "SELECT take()")
	mustQuery(t, tenant, "SELECT set_tenant()")

	mustQuery(t, listener, "BEGIN; INSERT INTO t DEFAULT VALUES")
	c.AwaitHealthy()
	if r := c.Primary().Run("switchover", "--require-drain"); r.Code != 4 {
		t.Errorf("with a pinned session in a transaction: %s", r)
	}
	expect(t, locker, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()", "1")

	var during sync.WaitGroup
	during.Go(func() {
		awaitMetric(c, p, "draining", "1")
		if _, err := query(listener, "COMMIT"); err != nil {
			t.Errorf("a pinned session's transaction in a drain: %v", err)
		}
		if _, err := query(locker, "INSERT INTO t DEFAULT VALUES"); sqlState(err) != "57P01" {
			t.Errorf("a pinned session's next transaction: %v", err)
		}
	})
	if warnings := switchover(c); warnings != "" {
		t.Error(warnings)
	}
	during.Wait()
	if got := lastErrors(listener); got != "57P01" {
		t.Errorf("an idle, pinned session got %q", got)
	}
	expect(t, tenant, "SHOW app.tenant", "1")
	expect(t, fresh, "SELECT count(*) FROM t", "1")
	expect(t, web, "SELECT 1", "1")
	if _, err := query(migration, "SELECT 1"); sqlState(err) != "57P01" {
		t.Errorf("a session whose program has lost its lock got %v", err)
	}

	t.Run("failover", func(t *testing.T) {
		unseen := mustConnect(t, p.Listen, "")
		old := c.Node(c.Await("readiness", func(s api.Status) bool { return s.FailoverReady }).Primary)
		mustQuery(t, fresh, holdBackend)
		mustQuery(t, tenant, "SELECT set_tenant()")
		old.Exec("app", "CREATE FUNCTION later() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(2)'")
		mustQuery(t, unseen, "SELECT later()")
		old.Kill()
		if got := lastErrors(fresh); got != "08006" {
			t.Errorf("an open transaction got %q", got)
		}
		if _, err := query(unseen, "SELECT 1"); !slices.Contains([]string{"57P01", "08006"}, sqlState(err)) {
			t.Errorf("a session that has lost its lock got %v", err)
		}
		expect(t, tenant, "SHOW app.tenant", "1")
	})
	t.Run("SIGTERM", func(t *testing.T) {
		mustQuery(t, tenant, "BEGIN; INSERT INTO t DEFAULT VALUES")
		_ = p.Process.Signal(syscall.SIGTERM)
		c.Eventually("the port to close", func() error {
			if conn, err := net.Dial("tcp", p.Listen); err == nil {
				return errors.Join(errors.New("it is open"), conn.Close())
			}
			return nil
		})
		mustQuery(t, tenant, "COMMIT")
		if got := lastErrors(tenant); got != "57P01" || p.Wait() != 0 {
			t.Errorf("got %q", got)
		}
	})
}

// TestNewSessionsAreNew has one connection for each request, and clients whose options name their tenant.
func TestNewSessionsAreNew(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, _ := startOne(t)
	c.Nodes[0].Exec("app", "CREATE FUNCTION who() RETURNS text LANGUAGE sql AS $$ SELECT coalesce(current_setting('app.who', true), 'nobody') $$",
		"CREATE ROLE tenant", "GRANT tenant TO app")
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "1")
	for range 3 {
		if _, err := once(p.Listen, "", "BEGIN; SET LOCAL app.who = 5; COMMIT"); err != nil {
			t.Fatal(err)
		}
		awaitMetric(c, p, "pool_clients", "0")
		if got, err := once(p.Listen, "", "SELECT who()"); got != "nobody" {
			t.Errorf("a new session reads %q, %v", got, err)
		}
	}
	own, other := mustConnect(t, p.Listen, "options='-c role=tenant -c app.who=1'"), mustConnect(t, p.Listen, "")
	for _, reset := range []string{"RESET SESSION AUTHORIZATION", "SELECT set_config('app.who', NULL, false)", "RESET ROLE"} {
		for _, conn := range []*pgconn.PgConn{other, own, other} {
			mustQuery(t, conn, "SELECT 1")
		}
		mustQuery(t, own, reset)
		expect(t, own, "SELECT current_user || who()", "tenant1")
	}
}
