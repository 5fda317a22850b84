package proxy

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Postgres reports such a commit as a success, with a warning that most drivers hide.
func TestCancelledCommitIsNoSuccess(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	p, primary := c.StartProxy(c.IssueProxy("web"), "--pool"), c.Primary()
	mustQuery(t, mustConnect(t, p.Listen, ""), "CREATE TABLE t (id int)")
	const insert = "INSERT INTO t VALUES (1)"
	simple, explicit, extended := mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, ""), mustConnect(t, p.Listen, "")
	mustQuery(t, explicit, "BEGIN; "+insert)
	// The commits wait for a replay that is paused.
	for _, n := range c.Standbys() {
		n.Exec("postgres", "SELECT pg_wal_replay_pause()")
	}
	const waitForReplay = "SET synchronous_commit = remote_apply"
	mustQuery(t, explicit, waitForReplay)
	mustQuery(t, simple, waitForReplay)
	mustQuery(t, extended, waitForReplay)
	for conn, commit := range map[*pgconn.PgConn]func() error{
		simple:   func() error { _, err := query(simple, insert); return err },
		explicit: func() error { _, err := query(explicit, "COMMIT"); return err },
		extended: func() error { return extended.ExecParams(t.Context(), insert, nil, nil, nil, nil).Read().Err },
	} {
		ended := make(chan error, 1)
		go func() { ended <- commit() }()
		awaitRow(c, primary, "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'")
		if err := conn.CancelRequest(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; sqlState(err) != "08007" || !conn.IsClosed() {
			t.Errorf("a cancelled commit: %v, closed: %t", err, conn.IsClosed())
		}
	}
	expect(t, mustConnect(t, p.Listen, ""), "DO $$BEGIN RAISE WARNING 'canceling wait for synchronous replication'; END$$; SELECT count(*) FROM t", "3")
}

// An interrupted CREATE INDEX CONCURRENTLY leaves an invalid index, which IF NOT EXISTS then accepts.
func TestMigrationOutlivesItsClient(t *testing.T) {
	c, server := startOne(t)
	unpooled, n := c.Address(), c.Primary()
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--direct-listen", unpooled)
	routes := map[string]string{"direct": server, "unpooled": unpooled, "pooled": p.Listen}
	writer := mustConnect(t, server, "")
	for name := range routes {
		mustQuery(t, writer, "CREATE TABLE "+name+" (id int)")
	}
	mustQuery(t, writer, "BEGIN; LOCK direct, unpooled, pooled IN ROW EXCLUSIVE MODE") // each build waits for this
	for name, address := range routes {
		conn := mustConnect(t, address, "")
		mustQuery(t, conn, "SELECT pg_advisory_lock_shared(1)")
		conn.Exec(t.Context(), "CREATE INDEX CONCURRENTLY ON "+name+" (id)") // nobody reads the answer
		awaitRow(c, n, "SELECT FROM pg_index WHERE indrelid = 'public."+name+"'::regclass")
		_ = conn.Conn().Close()
	}
	time.Sleep(7 * time.Second) // a periodic check of the clients would end the builds
	mustQuery(t, writer, "COMMIT")
	awaitRow(c, n, "SELECT WHERE NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 1)")
	expect(t, writer, "SELECT coalesce(string_agg(indexrelid::regclass::text, ' '), '') FROM pg_index WHERE NOT indisvalid", "")
}

// awaitRow waits until a superuser's query in the database app has a result.
func awaitRow(c *clustertest.Cluster, n *clustertest.Node, sql string) {
	c.Eventually(sql, func() error {
		if got := n.Exec("app", "SELECT EXISTS ("+sql+")::text"); got != "true" {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}
