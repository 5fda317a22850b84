package proxy

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// holdBackend opens a transaction on the server, which a lone BEGIN through the pool does not.
const holdBackend = "BEGIN; SELECT 1"

// TestPooledBegin covers the BEGIN that the pool answers itself.
func TestPooledBegin(t *testing.T) {
	c, pooled, direct := startPoolOfOne(t)
	mustQuery(t, mustConnect(t, direct, ""), "CREATE TABLE written (n int)")
	t.Run("equals direct", func(t *testing.T) { testBeginEqualsDirect(t, pooled, direct) })
	t.Run("passed on", func(t *testing.T) { testBeginIsPassedOn(t, c, pooled) })
	t.Run("settings come first", func(t *testing.T) {
		own, other := mustShare(t, pooled, "")
		mustQuery(t, own, "SET default_transaction_isolation = serializable; SET work_mem = '7MB'")
		mustQuery(t, own, "BEGIN")
		mustQuery(t, other, "SET default_transaction_read_only = on")
		expect(t, own, "SELECT current_setting('transaction_isolation') || current_setting('transaction_read_only')", "serializableoff")
		expect(t, own, "ROLLBACK; SHOW work_mem", "7MB")
	})
	t.Run("cancelled in the queue", func(t *testing.T) {
		own, other := mustShare(t, pooled, "")
		mustQuery(t, own, "BEGIN")
		mustQuery(t, other, holdBackend)
		if err := own.CancelRequest(t.Context()); err != nil { // there is nothing to cancel yet
			t.Fatal(err)
		}
		result := own.Exec(t.Context(), "INSERT INTO written VALUES (1); COMMIT")
		time.Sleep(200 * time.Millisecond)
		_ = own.CancelRequest(t.Context())
		if err := result.Close(); sqlState(err) != "57014" || !own.IsClosed() {
			t.Errorf("got %v", err)
		}
		expect(t, other, "COMMIT; SELECT count(*) FROM written", "0")
	})
	t.Run("terminated", func(t *testing.T) {
		own := mustConnect(t, pooled, "")
		pid := mustQuery(t, own, "SELECT pg_backend_pid()")
		mustQuery(t, own, "BEGIN")
		c.Nodes[0].Exec("postgres", "SELECT pg_terminate_backend("+pid+", 30000)")
		if _, err := query(own, "INSERT INTO written VALUES (1)"); sqlState(err) != "57P01" {
			t.Errorf("got %v", err)
		}
	})
	t.Run("cancel storm", func(t *testing.T) { testBeginUnderCancels(t, pooled, direct) })
}

// testBeginEqualsDirect lets another client take the only backend after each lone BEGIN.
func testBeginEqualsDirect(t *testing.T, pooled, direct string) {
	const insert, int4pl = "INSERT INTO written VALUES (1)", 177
	sync, flush := messages{&pgproto3.Sync{}}, messages{&pgproto3.Flush{}}
	rows := messages{&pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{}}
	firsts := map[string]write{
		"query":             batch(1, simple(insert)),
		"several":           batch(1, simple(insert+"; SAVEPOINT a; "+insert)),
		"long query":        batch(1, simple(insert+strings.Repeat(" ", 50_000))),
		"long parse":        batch(1, parse("", insert+strings.Repeat(" ", 2<<20)), execute(""), sync),
		"empty query":       batch(1, simple("")),
		"syntax error":      batch(1, simple("selec")),
		"failed batch":      batch(2, parse("", "selec"), simple(insert), sync, simple(insert)),
		"prepared":          batch(1, execute("s"), sync),
		"only a Parse":      batch(1, parse("new", insert), sync),
		"pipeline":          batch(3, execute("s"), sync, execute("s"), flush, sync, simple(insert)),
		"unnamed statement": batch(1, execute(""), sync),
		"unnamed portal":    batch(1, messages{&pgproto3.Execute{}}, sync),
		"Sync":              batch(1, sync),
		"stray data":        batch(1, flush, rows, simple(insert)),
		"copy":              batch(1, simple("COPY written FROM STDIN"), rows),
		"extended copy":     batch(1, parse("", "COPY written FROM STDIN"), execute(""), sync, rows, sync),
		"function call":     batch(1, messages{&pgproto3.FunctionCall{Function: int4pl, Arguments: [][]byte{[]byte("1"), []byte("2")}}}),
		"isolation":         batch(2, simple("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"), simple("SHOW transaction_isolation")),
		"setting":           batch(1, simple("SET application_name = 'rolled back'")),
		"second BEGIN":      batch(1, simple("BEGIN")),
		"vacuum":            batch(1, simple("VACUUM written")),
		"discard":           batch(1, simple("DISCARD ALL")),
		"deallocate":        batch(1, simple("DEALLOCATE s")),
		"empty transaction": batch(1, simple("COMMIT")),
		"chain":             batch(2, simple("COMMIT AND CHAIN"), simple(insert)),
		"pipelined BEGIN":   batch(3, simple("ROLLBACK"), simple("BEGIN"), simple(insert)),
	}
	compare := func(t *testing.T, begin string, inside ...write) {
		writes := []write{batch(1, parse("s", insert+" RETURNING n"), parse("", insert), sync), batch(1, simple(begin))}
		for _, w := range inside {
			w.holds = true
			writes = append(writes, w)
		}
		writes = append(writes, batch(2, simple("ROLLBACK"), simple("WITH gone AS (DELETE FROM written RETURNING n) SELECT count(*) FROM gone")))
		want, got := converse(t, direct, writes...), converse(t, pooled, writes...)
		if got != want {
			t.Errorf("direct: %s\npooled: %s", want, got)
		}
	}
	var names []string
	for name, w := range firsts {
		names = append(names, name)
		t.Run(name, func(t *testing.T) { compare(t, "BEGIN", w) })
	}
	slices.Sort(names)
	random := rand.New(rand.NewPCG(testenv.FirstSeed(t, 0), 0))
	names = slices.DeleteFunc(names, func(name string) bool { return name == "extended copy" }) // if it fails, both of its Syncs are answered
	for _, begin := range []string{"begin;", "BEGIN WORK", "BEGIN TRANSACTION", " start transaction ;\n"} {
		for range 3 {
			a, b := names[random.IntN(len(names))], names[random.IntN(len(names))]
			t.Run(begin+" "+a+" "+b, func(t *testing.T) { compare(t, begin, firsts[a], firsts[b]) })
		}
	}
}

func testBeginIsPassedOn(t *testing.T, c *clustertest.Cluster, pooled string) {
	for _, s := range []struct {
		options, before, begin string
		passed                 bool
	}{
		{begin: "BEGIN"},
		{before: "SET work_mem = '7MB'; SET statement_timeout = '1min'", begin: "BEGIN"},
		{begin: "BEGIN ISOLATION LEVEL SERIALIZABLE", passed: true},
		{begin: "BEGIN /* a tag */", passed: true},
		{before: "LISTEN news", begin: "BEGIN", passed: true},
		{before: "SET idle_in_transaction_session_timeout = '1min'", begin: "BEGIN", passed: true},
		{before: "SELECT set_config('idle_session_timeout', '1min', false)", begin: "BEGIN", passed: true},
		{before: "SET statement_timeout = 900", begin: "BEGIN", passed: true},
		{options: "idle_in_transaction_session_timeout=1min", begin: "BEGIN", passed: true},
	} {
		conn := mustConnect(t, pooled, s.options)
		if s.before != "" {
			mustQuery(t, conn, s.before)
		}
		for range 2 {
			mustQuery(t, conn, s.begin)
			open := c.Nodes[0].Exec("postgres", "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND state = 'idle in transaction'")
			if conn.TxStatus() != 'T' || (open == "1") != s.passed {
				t.Errorf("%+v: status %c, and %s transactions on the server", s, conn.TxStatus(), open)
			}
			mustQuery(t, conn, "COMMIT")
		}
		_ = conn.Close(t.Context())
	}
	c.Nodes[0].Exec("postgres", "CREATE ROLE timed LOGIN"+password, "ALTER ROLE timed SET idle_in_transaction_session_timeout = 500")
	awaitValue(c, pooled, "user=timed", "SELECT 1", "1")
	timed := mustConnect(t, pooled, "user=timed")
	mustQuery(t, timed, "BEGIN")
	if got := lastErrors(timed); got != "25P03" {
		t.Errorf("with a role's timeout: %q", got)
	}
}

// testBeginUnderCancels makes some of the deferred BEGINs fail. No transaction commits, so no row may stay.
func testBeginUnderCancels(t *testing.T, pooled, direct string) {
	var done atomic.Bool
	var canceller sync.WaitGroup
	dba := mustConnect(t, direct, "")
	canceller.Go(func() {
		for !done.Load() {
			_, _ = query(dba, "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity, generate_series(1, 50) WHERE application_name = 'target'")
		}
	})
	var conn *pgconn.PgConn
	sessions := 0
	for began := time.Now(); time.Since(began) < 2*time.Second; {
		if conn == nil || conn.IsClosed() {
			conn, _ = connect(t.Context(), pooled, "application_name=target")
			sessions++
			continue
		}
		if _, err := query(conn, "BEGIN"); err == nil {
			pipeline := conn.StartPipeline(t.Context())
			for range 2 {
				pipeline.SendQueryParams("INSERT INTO written VALUES (1)", nil, nil, nil, nil)
				pipeline.SendPipelineSync()
			}
			_, _ = pipeline.Flush(), pipeline.Close()
		}
		_, _ = query(conn, "ROLLBACK")
	}
	done.Store(true)
	canceller.Wait()
	if conn != nil {
		_ = conn.Close(t.Context())
	}
	t.Log(sessions, "sessions")
	expect(t, dba, "SELECT count(*) FROM written", "0")
}

// TestPooledBeginOutlastsThePrimary changes the primary between a BEGIN and the first statement.
func TestPooledBeginOutlastsThePrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	conn := mustConnect(t, c.StartProxy(c.IssueProxy("web"), "--pool").Listen, "")
	mustQuery(t, conn, "CREATE TABLE written (n int); SET work_mem = '7MB'")
	for _, change := range []func(){
		func() { c.AwaitHealthy(); c.Primary().MustRun("switchover", "--require-drain") },
		func() {
			c.Node(c.Await("readiness", func(s api.Status) bool { return s.FailoverReady }).Primary).Kill()
		},
	} {
		mustQuery(t, conn, "BEGIN")
		change()
		primary := c.Primary()
		expect(t, conn, "INSERT INTO written VALUES (1) RETURNING host(inet_server_addr())", primary.Host)
		expect(t, conn, "ROLLBACK; SELECT count(*) || current_setting('work_mem') FROM written", "07MB")
	}
}
