package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

const password = " PASSWORD '" + clustertest.AppPassword + "'"

// testPool gives its proxy two server connections, so that clients keep taking over each other's.
func testPool(t *testing.T, c *clustertest.Cluster) {
	direct := c.Address()
	p := c.StartProxy(c.IssueProxy("small"), "--pool", "--pool-size", "2", "--direct-listen", direct)
	defer p.Stop()
	t.Run("isolation", func(t *testing.T) { testIsolation(t, c, p) })
	t.Run("protocol", func(t *testing.T) { testProtocol(t, p) })
	t.Run("queue", func(t *testing.T) { testQueue(t, c, p) })
	t.Run("disconnect", func(t *testing.T) { testDisconnect(t, c, p, direct) })
	t.Run("equals direct", func(t *testing.T) { compareWithDirect(t, c, p, 1, 40, false) })
	t.Run("SIGHUP", func(t *testing.T) {
		session := mustConnect(t, direct, "")
		_ = p.Process.Signal(syscall.SIGHUP)
		awaitValue(c, p.Listen, "", "SELECT 1", "1")
		mustQuery(t, session, "SELECT 1")
	})
}

// mustShare connects two clients that have to take turns on one backend. The one that a client has
// from its login is never passed on, so they use that up first. The pool must have one free place.
func mustShare(t *testing.T, address, options string) (own, other *pgconn.PgConn) {
	own, other = mustConnect(t, address, options), mustConnect(t, address, options)
	mustQuery(t, other, "SELECT 1")
	mustQuery(t, own, "SELECT 1")
	return own, other
}

// occupy takes one of the pool's places until the result is called.
func occupy(t *testing.T, address string) (free func()) {
	conn := mustConnect(t, address, "")
	mustQuery(t, conn, holdBackend)
	return func() { _ = conn.Close(context.Background()) }
}

func expect(t *testing.T, conn *pgconn.PgConn, sql, want string) {
	t.Helper()
	if got, err := query(conn, sql); got != want || err != nil {
		t.Errorf("%s: want %q, got %q, %v", sql, want, got, err)
	}
}

func awaitMetric(c *clustertest.Cluster, p *clustertest.Proxy, name, value string) {
	c.Eventually(name+" = "+value, func() error {
		if text, _ := p.Get("/metrics"); !strings.Contains(text, "holdfast_proxy_"+name+`{cluster="test"} `+value+"\n") {
			return errors.New(text)
		}
		return nil
	})
}

// testIsolation includes state that a function makes, which no statement's text shows.
func testIsolation(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy) {
	free := occupy(t, p.Listen)
	batch, other := mustShare(t, p.Listen, "")
	mustQuery(t, batch, `CREATE FUNCTION hidden() RETURNS void LANGUAGE sql AS $$ SELECT set_config('synchronous_commit', 'off', false); SELECT pg_advisory_lock(7) $$`)
	backend := mustQuery(t, batch, "SET synchronous_commit = off; SELECT pg_backend_pid()")
	expect(t, other, "SELECT current_setting('synchronous_commit') || pg_backend_pid()", "on"+backend)
	expect(t, batch, "SHOW synchronous_commit", "off")
	mustQuery(t, batch, "SELECT hidden()")
	tried := make(chan struct{})
	go func() {
		defer close(tried)
		expect(t, other, "SELECT current_setting('synchronous_commit') || pg_try_advisory_lock(7)", "onfalse")
	}()
	awaitMetric(c, p, "pool_waiting", "1")
	free()
	<-tried
	expect(t, batch, "SELECT pg_advisory_unlock(7)", "t")

	mustQuery(t, batch, "LISTEN news")
	awaitMetric(c, p, "pool_pinned", "1")
	mustQuery(t, other, "NOTIFY news")
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Timeout)
	defer cancel()
	if err := batch.WaitForNotification(ctx); err != nil || batch.TxStatus() != 'I' {
		t.Errorf("status %c, %v", batch.TxStatus(), err)
	}
	mustQuery(t, batch, "UNLISTEN *")
	awaitMetric(c, p, "pool_pinned", "0")

	mustQuery(t, batch, "SELECT hidden()")
	_ = batch.Close(ctx)
	c.Eventually("the lock of a client that has gone to be free", func() error {
		if n := c.Primary().Exec("app", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"); n != "0" {
			return errors.New("it is held")
		}
		return nil
	})
}

// testProtocol runs pgx with its statement cache, pipelines, errors and COPY. Each client must get its own answers.
func testProtocol(t *testing.T, p *clustertest.Proxy) {
	mustQuery(t, mustConnect(t, p.Listen, ""), "CREATE TABLE copied (n int CHECK (n >= 0), pad text)")
	var clients sync.WaitGroup
	for i, mode := range []string{"cache_statement", "cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"} {
		clients.Go(func() {
			conn, err := pgx.Connect(t.Context(), "postgres://app:"+clustertest.AppPassword+"@"+p.Listen+"/app?statement_cache_capacity=4&default_query_exec_mode="+mode)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close(t.Context()) //nolint:errcheck // a test's
			for round := range 12 {
				if err := protocolRound(t.Context(), conn, i, round); err != nil {
					t.Errorf("%s, round %d: %v", mode, round, err)
					return
				}
			}
		})
	}
	clients.Wait()
	expect(t, mustConnect(t, p.Listen, ""), "SELECT count(*) FROM copied", "7200")
}

func protocolRound(ctx context.Context, conn *pgx.Conn, client, round int) error {
	ctx, cancel := context.WithTimeout(ctx, clustertest.Timeout)
	defer cancel()
	tenant, long := fmt.Sprint(client, "-", round), strings.Repeat("x", 20_000*(round%3))
	if _, err := conn.Exec(ctx, "SELECT set_config($1, $2, false)", "app.tenant", tenant); err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, "SELECT 1 / $1::int", 0); sqlState(err) != "22012" {
		return fmt.Errorf("division by zero: %v", err)
	}
	batch := &pgx.Batch{}
	for n := range 2 {
		batch.Queue(fmt.Sprintf("SELECT current_setting('app.tenant') || $1::text || %d", n+round%2), long).QueryRow(func(r pgx.Row) error {
			var got string
			if err := r.Scan(&got); err != nil || got != fmt.Sprint(tenant, long, n+round%2) {
				return fmt.Errorf("got %.20q, %v", got, err)
			}
			return nil
		})
	}
	if err := conn.SendBatch(ctx, batch).Close(); err != nil {
		return err
	}
	rows := strings.Repeat("1\t"+strings.Repeat("y", 300)+"\n", 100)
	if _, err := conn.PgConn().CopyFrom(ctx, strings.NewReader("-1\tz\n"+strings.Repeat(rows, 20)), "COPY copied FROM STDIN"); sqlState(err) != "23514" {
		return fmt.Errorf("a failing COPY: %v", err)
	}
	_, err := conn.PgConn().CopyFrom(ctx, strings.NewReader(rows), "COPY copied FROM STDIN")
	return err
}

// testQueue fills the pool. The queue must show, and a cancelled statement in it must never run.
func testQueue(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy) {
	holders, queued := []*pgconn.PgConn{mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, "")}, mustConnect(t, p.Listen, "")
	for _, conn := range holders {
		mustQuery(t, conn, holdBackend)
	}
	ended := make(chan error)
	go func() { _, err := query(queued, "CREATE TABLE cancelled ()"); ended <- err }()
	awaitMetric(c, p, "pool_waiting", "1")
	c.Await("a waiting client", func(s api.Status) bool {
		return slices.ContainsFunc(s.Proxies, func(p protocol.Proxy) bool { return p.Waiting == 1 })
	})
	_ = queued.CancelRequest(t.Context())
	if err := <-ended; sqlState(err) != "57014" {
		t.Errorf("a cancelled statement: %v", err)
	}
	for _, conn := range holders {
		mustQuery(t, conn, "COMMIT")
		expect(t, conn, "SELECT to_regclass('cancelled') IS NULL", "t")
	}
}

func testDisconnect(t *testing.T, c *clustertest.Cluster, p *clustertest.Proxy, direct string) {
	c.Primary().Exec("postgres", "CREATE ROLE leaked LOGIN"+password)
	awaitValue(c, p.Listen, "user=leaked", "SELECT 1", "1")
	bystander := mustConnect(t, p.Listen, "")
	sessions := []*pgconn.PgConn{mustConnect(t, p.Listen, "user=leaked"), mustConnect(t, p.Listen, "user=leaked"), mustConnect(t, direct, "user=leaked")}
	mustQuery(t, sessions[0], holdBackend)
	mustQuery(t, bystander, holdBackend)
	if out := c.Standbys()[0].MustRun("proxy", "disconnect", "leaked"); !strings.Contains(out, "ended 2 on pooled ports") {
		t.Error(out)
	}
	for i, conn := range sessions {
		if _, err := query(conn, "SELECT 1"); err == nil {
			t.Errorf("session %d survived", i)
		}
	}
	mustQuery(t, bystander, "COMMIT")
	for _, role := range []string{"typo", "holdfast_replication"} {
		if r := c.Nodes[0].Run("proxy", "disconnect", role); r.Code == 0 {
			t.Errorf("%s: %s", role, r)
		}
	}
}
