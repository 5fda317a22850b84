package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestPoolKeepsSessionsApart has the state that the seeded comparison does not draw.
func TestPoolKeepsSessionsApart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	n := c.Nodes[0]
	direct := net.JoinHostPort(n.Host, fmt.Sprint(c.Port))
	n.Exec("app", "CREATE EXTENSION dblink", "CREATE EXTENSION isn",
		"CREATE FUNCTION run(hex text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE convert_from(decode(hex, 'hex'), 'UTF8'); END $$")
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "2")
	remote := fmt.Sprintf("host=%s port=%d user=app password=%s", n.Host, c.Port, clustertest.AppPassword)
	for name, steps := range sessionCases(remote) {
		t.Run(name, func(t *testing.T) {
			if want, got := takeTurns(t, direct, steps), takeTurns(t, p.Listen, steps); got != want {
				t.Errorf("direct: %s\npooled: %s", want, got)
			}
		})
	}
	for _, change := range []string{"ALTER a TYPE float4", "ADD c int", "DROP a, ADD a int", "RENAME a TO z", "ALTER b TYPE varchar(9)", "ALTER b SET DEFAULT 'x'"} {
		t.Run(change, func(t *testing.T) {
			if want, got := executeAfter(t, direct, change), executeAfter(t, p.Listen, change); got != want {
				t.Errorf("direct: %s\npooled: %s", want, got)
			}
		})
	}
	for sql, check := range map[string]string{
		"CREATE TEMP TABLE mine AS SELECT 1; DROP TABLE mine": "SET temp_buffers = '24MB'; SELECT true",
		hidden("SELECT setseed(0.5)"):                         "SELECT random() NOT BETWEEN 0.98516771 AND 0.98516772",
		hidden("SELECT dblink_connect('" + remote + "')"):     "DO $$ BEGIN PERFORM dblink_exec('SET work_mem = 99'); RAISE 'connected'; EXCEPTION WHEN connection_does_not_exist THEN END $$; SELECT true",
	} {
		free := occupy(t, p.Listen)
		first, second := mustShare(t, p.Listen, "")
		mustQuery(t, first, sql)
		expect(t, second, check, "t")
		free()
	}
	t.Run("dropped database", func(t *testing.T) {
		n.Exec("postgres", "CREATE DATABASE again")
		old := mustConnect(t, p.Listen, "dbname=again")
		n.Exec("postgres", "DROP DATABASE again WITH (FORCE)", "CREATE DATABASE again")
		if _, err := query(old, "SELECT 1"); sqlState(err) != "57P01" {
			t.Errorf("got %v", err)
		}
		awaitValue(c, p.Listen, "dbname=again", "SELECT 1", "1")
	})
	t.Run("password set again", func(t *testing.T) {
		n.Exec("postgres", "CREATE ROLE deployed LOGIN"+password)
		awaitValue(c, p.Listen, "user=deployed", "SELECT 1", "1")
		busy, idle, other := mustConnect(t, p.Listen, "user=deployed"), mustConnect(t, p.Listen, "user=deployed"), mustConnect(t, p.Listen, "user=deployed")
		mustQuery(t, busy, holdBackend)
		backend := mustQuery(t, idle, "SELECT pg_backend_pid()")
		n.Exec("postgres", "ALTER ROLE deployed"+password)
		expect(t, idle, "SELECT pg_backend_pid()", backend)
		n.Exec("postgres", "SELECT pg_terminate_backend("+backend+", 30000)")
		if _, err := query(other, "SELECT '"+strings.Repeat("x", 200_000)+"'"); err == nil || !strings.Contains(err.Error(), "connect again") {
			t.Errorf("got %v", err)
		}
		awaitValue(c, p.Listen, "user=deployed", "SELECT 1", "1")
		mustQuery(t, busy, "COMMIT")
	})
	t.Run("impatient clients", func(t *testing.T) {
		for range 2 {
			mustQuery(t, mustConnect(t, p.Listen, ""), "LISTEN news")
		}
		impatient := mustConnect(t, p.Listen, "")
		go func() { _, _ = query(impatient, "SELECT 1") }()
		awaitMetric(c, p, "pool_waiting", "1")
		_ = impatient.CancelRequest(t.Context())
		awaitProblem(c, p, "timed out")
	})
}

// hidden runs a statement inside a function, where the proxy cannot read it.
func hidden(sql string) string { return fmt.Sprintf("SELECT run('%x')", sql) }

// sessionCases are statements for one session. The last is run by another session first.
func sessionCases(remote string) map[string][]string {
	const tenant = "SELECT coalesce(current_setting('app.tenant', true), '')"
	return map[string][]string{
		"lock":          {hidden("SELECT pg_advisory_lock(79)"), "SELECT pg_try_advisory_xact_lock(79)"},
		"setting":       {hidden("SET work_mem = '7MB'"), "SHOW work_mem"},
		"known name":    {"SET app.tenant = 'a'", hidden("SET app.tenant = 'b'"), tenant},
		"listen":        {hidden("LISTEN news"), "SELECT pg_listening_channels()"},
		"table":         {hidden("CREATE TEMP TABLE mine AS SELECT 1"), "TABLE mine"},
		"search_path":   {"SET search_path = pg_temp, public", "CREATE TABLE mine AS SELECT 1", "TABLE mine"},
		"dblink":        {hidden("SELECT dblink_connect('k', '" + remote + "')"), "SELECT dblink_get_connections()"},
		"isn":           {"SELECT isn_weak(true)", "SELECT isn_weak()"},
		"computed name": {"SELECT set_config('app.' || 'tenant', 'a', false)", tenant},
		"quoted name":   {`SELECT pg_catalog."set_config"($$app.tenant$$, 'a', false)`, tenant},
		"escaped name":  {`SET U&"app.t\0065nant" = 'a'`, tenant},
		"long query":    {"SELECT length('" + strings.Repeat("x", 2<<20) + "'); SET app.tenant = 'a'", tenant},
		"extension's":   {"DO $$ BEGIN END $$; SET plpgsql.check_asserts = off", "RESET plpgsql.check_asserts", "DO $$ BEGIN END $$; SELECT source FROM pg_settings WHERE name = 'plpgsql.check_asserts'"},
		"pg_settings":   {"UPDATE pg_settings SET setting = '7000' WHERE name = 'work_mem'", "SHOW work_mem"},
		"encoding":      {"SET app.tenant = '€表'", "SET client_encoding = LATIN1", "SELECT 1"},
	}
}

// takeTurns needs a pool of two. Before the last step, two other clients run it, and take each backend
// that is not pinned.
func takeTurns(t *testing.T, address string, steps []string) (outcome string) {
	sessions := []*pgconn.PgConn{mustConnect(t, address, ""), mustConnect(t, address, ""), mustConnect(t, address, "")}
	for _, conn := range sessions {
		defer conn.Close(context.Background()) //nolint:errcheck // a test's
	}
	note := func(conn *pgconn.PgConn, sql string) {
		value, err := query(conn, sql)
		outcome += fmt.Sprintf("%q %s; ", value, sqlState(err))
	}
	for _, conn := range slices.Concat(sessions, sessions) { // see mustShare
		mustQuery(t, conn, "SELECT 1")
	}
	for i, sql := range steps {
		if i == len(steps)-1 {
			note(sessions[1], sql)
			note(sessions[2], sql)
		}
		note(sessions[0], sql)
	}
	note(sessions[0], "DISCARD ALL")
	return outcome
}

// executeAfter runs prepared statements after another session has changed their table.
func executeAfter(t *testing.T, address, change string) (outcome string) {
	own, other := mustConnect(t, address, ""), mustConnect(t, address, "")
	mustQuery(t, other, "DROP TABLE IF EXISTS shape; CREATE TABLE shape (a int, b varchar(5)); INSERT INTO shape VALUES (1078530011, 'b')")
	statements := []string{"SELECT * FROM shape", "INSERT INTO shape DEFAULT VALUES RETURNING *", "SELECT count(*) FROM shape WHERE a = $1"}
	for i, sql := range statements {
		if _, err := own.Prepare(t.Context(), fmt.Sprint("s", i), sql, nil); err != nil {
			t.Fatal(err)
		}
	}
	mustQuery(t, other, "ALTER TABLE shape "+change)
	for round := range 2 * len(statements) {
		i := round % len(statements)
		mustQuery(t, mustConnect(t, address, ""), "SELECT 1") // these take the idle backends
		mustQuery(t, other, holdBackend)
		mustQuery(t, mustConnect(t, address, ""), "SELECT 1")
		mustQuery(t, other, "COMMIT")
		mustQuery(t, own, "BEGIN")
		for range 2 {
			r := own.ExecPrepared(t.Context(), fmt.Sprint("s", i), [][]byte{{0x40, 0x49, 0x0f, 0xdb}}[:i/2], []int16{1}, nil).Read()
			if e, ok := errors.AsType[*pgconn.PgError](r.Err); ok {
				outcome += e.Code + e.Message
			}
			outcome += fmt.Sprintf(" %q %c; ", r.Rows, own.TxStatus())
		}
		mustQuery(t, own, "COMMIT")
	}
	return outcome + mustQuery(t, other, "SELECT count(*) FROM shape")
}
