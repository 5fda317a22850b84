package proxy

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// inParallel runs n jobs, atOnce at a time, and returns their errors.
func inParallel(n, atOnce int, job func(i int) error) (failures []error) {
	var all sync.WaitGroup
	var mu sync.Mutex
	slots := make(chan struct{}, atOnce)
	for i := range n {
		slots <- struct{}{}
		all.Go(func() {
			err := job(i)
			<-slots
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures = append(failures, err)
			}
		})
	}
	all.Wait()
	return failures
}

// createRoles creates tenant0 and so on, with the password of app.
func createRoles(n *clustertest.Node, count int) {
	n.Exec("postgres", fmt.Sprintf(`DO $$ BEGIN FOR i IN 0..%d LOOP
		EXECUTE format('CREATE ROLE tenant%%s LOGIN PASSWORD %%L', i, (SELECT rolpassword FROM pg_authid WHERE rolname = 'app')); END LOOP; END $$`, count-1))
}

// peakMemory returns the most bytes that the proxy has had resident.
func peakMemory(t testing.TB, p *clustertest.Proxy) uint64 {
	process, _ := procfs.NewProc(p.Process.Pid)
	status, err := process.NewStatus()
	if err != nil {
		t.Fatal(err)
	}
	return status.VmHWM
}

// TestPoolStreamsLongMessages sends each kind of long message, and takes the client's backend away in between.
func TestPoolStreamsLongMessages(t *testing.T) {
	c, direct := startOne(t)
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "1")
	own, other := mustShare(t, p.Listen, "")
	const size = 40 << 20
	long, before := strings.Repeat("some tex", size/8), peakMemory(t, p)
	const tenant = "SELECT coalesce(current_setting('app.tenant', true), '')"
	mustQuery(t, own, "CREATE FUNCTION put(key text) RETURNS text LANGUAGE sql AS 'SELECT key'; CREATE TABLE copied (t text)")

	mustQuery(t, own, "SELECT length('"+long+"'); SET app.tenant = 'query'")
	expect(t, other, tenant, "")
	expect(t, own, tenant, "query")

	for _, name := range []string{"named", ""} {
		if _, err := own.Prepare(t.Context(), name, "SELECT $1::text || '"+long+"', set_config('app.tenant', $2, false)", nil); err != nil {
			t.Fatal(err)
		}
		expect(t, other, tenant, "")
		r := own.ExecPrepared(t.Context(), name, [][]byte{[]byte(long), []byte("parse" + name)}, nil, nil).Read()
		if r.Err != nil || string(r.Rows[0][0]) != long+long {
			t.Fatalf("statement %q: %v", name, r.Err)
		}
		expect(t, other, tenant, "")
		expect(t, own, tenant, "parse"+name)
	}

	if _, err := own.Prepare(t.Context(), "later", "SELECT put('app.plan') -- "+long, nil); err != nil {
		t.Fatal(err)
	}
	mustQuery(t, mustConnect(t, direct, ""), "CREATE OR REPLACE FUNCTION put(key text) RETURNS text LANGUAGE sql AS $$ SELECT set_config(key, 'new', false) $$")
	mustQuery(t, other, "SELECT 1")
	if r := own.ExecPrepared(t.Context(), "later", nil, nil, nil).Read(); r.Err != nil {
		t.Fatal(r.Err)
	}
	mustQuery(t, other, "SELECT 1")
	expect(t, own, "SHOW app.plan", "new")

	for _, m := range (messages{&pgproto3.Query{String: "COPY copied FROM STDIN"}, &pgproto3.CopyData{Data: []byte(long)}, &pgproto3.CopyDone{}}) {
		own.Frontend().Send(m)
	}
	if err := own.Frontend().Flush(); err != nil {
		t.Fatal(err)
	}
	awaitValue(c, p.Listen, "", "SELECT length(t) FROM copied", fmt.Sprint(size))
	if grown := peakMemory(t, p) - before; grown > size/2 {
		t.Errorf("messages of %d MB took %d MB", size>>20, grown>>20)
	}
}

// TestPoolReadsTheCatalogRarely counts the pool's searches of the defaults and constraints, of which each table has some.
func TestPoolReadsTheCatalogRarely(t *testing.T) {
	c, direct := startOne(t)
	n := c.Nodes[0]
	n.MustRun("config", "set", "shared_preload_libraries=pg_stat_statements")
	n.MustRun("restart")
	c.Primary().Exec("app", "CREATE EXTENSION pg_stat_statements")
	createRoles(n, 30)
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "1")
	n.Exec("app", `DO $$ BEGIN FOR i IN 1..100 LOOP
		EXECUTE format('CREATE TABLE t%s (a text DEFAULT current_setting(''app.a%s''))', i, i); END LOOP; END $$`)
	searched := func(column string) int {
		sum, _ := strconv.Atoi(n.Exec("app", "SELECT sum("+column+") FROM pg_stat_statements WHERE query ~ '^WITH builtin.*pg_attrdef'"))
		return sum
	}
	began := time.Now()
	own, other := mustShare(t, p.Listen, "")
	for i := range 30 {
		mustQuery(t, mustConnect(t, p.Listen, fmt.Sprint("user=tenant", i)), "SELECT 1")
		mustQuery(t, own, "CREATE TEMP TABLE scratch (id serial PRIMARY KEY)")
		mustQuery(t, own, "DROP TABLE scratch")
	}
	if got, expiries := searched("calls"), int(time.Since(began)/(10*time.Second)); got < 1 || got > 1+expiries {
		t.Errorf("%d searches for 30 roles and 30 temporary tables", got)
	}

	// A later search covers only what is new, but that includes a transaction that was open during the one before.
	slow := mustConnect(t, direct, "")
	mustQuery(t, slow, "BEGIN; CREATE TABLE t (a text DEFAULT set_config('app.tenant', '1', false))")
	mustQuery(t, own, "CREATE FUNCTION first() RETURNS int LANGUAGE sql AS 'SELECT 1'")
	mustQuery(t, other, "SELECT 1")
	before := searched("rows")
	mustQuery(t, own, "CREATE FUNCTION again() RETURNS int LANGUAGE sql AS 'SELECT 1'")
	mustQuery(t, other, "SELECT 1")
	if got := searched("rows") - before; got == 0 || got > 20 {
		t.Errorf("a search returned %d rows, and no default had changed", got)
	}
	mustQuery(t, slow, "COMMIT")
	mustQuery(t, own, "CREATE FUNCTION second() RETURNS int LANGUAGE sql AS 'SELECT 1'; INSERT INTO t DEFAULT VALUES")
	mustQuery(t, other, "SELECT 1")
	expect(t, own, "SHOW app.tenant", "1")

	mustQuery(t, own, "CREATE VIEW v AS SELECT set_config('app.plan', '2', false)")
	mustQuery(t, other, "TABLE v")
	mustQuery(t, own, "SELECT 1")
	expect(t, other, "SHOW app.plan", "2")
}

// TestFullPoolAdmitsTenantsTogether fills the pool with idle tenants, before more log in.
func TestFullPoolAdmitsTenantsTogether(t *testing.T) {
	c, _ := startOne(t)
	n, p := c.Nodes[0], c.StartProxy(c.IssueProxy("web"), "--pool")
	createRoles(n, 125)
	n.Exec("postgres", "CREATE DATABASE locked", "CREATE DATABASE counted", "CREATE DATABASE limited CONNECTION LIMIT 2")
	awaitValue(c, p.Listen, "user=tenant124", "SELECT 1", "1")
	visit := func(options string) error {
		conn, err := connect(t.Context(), p.Listen, options)
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = conn.Conn().Close() })
		if pid, err := query(conn, "SELECT pg_backend_pid()"); strings.Contains(options, "counted") && pid != fmt.Sprint(conn.PID()) {
			return fmt.Errorf("the first statement needed another login, %v", err)
		}
		_, err = query(conn, "SELECT 1")
		return err
	}
	visitAll := func(count, atOnce int, options string) {
		for _, err := range inParallel(count, atOnce, func(i int) error { return visit(fmt.Sprintf(options, i)) }) {
			t.Errorf("%s: %v", options, err)
		}
	}
	visitAll(125, 125, "user=tenant%d")

	dba, err := pgconn.Connect(t.Context(), n.SuperuserDSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer dba.Close(t.Context())                                        //nolint:errcheck // a test's
	mustQuery(t, dba, "BEGIN; ALTER DATABASE locked RENAME TO renamed") // its logins wait
	var blocked sync.WaitGroup
	defer blocked.Wait()
	defer mustQuery(t, dba, "ROLLBACK")
	blocked.Go(func() { visitAll(5, 5, "dbname=locked user=tenant%d") })
	c.Eventually("five logins at once", func() error {
		// The agent's own logins wait too. Only its title names the user of a backend that is still starting.
		const tenants = `SELECT count(*) FROM pg_locks WHERE NOT granted AND position(' tenant' IN pg_read_binary_file('/proc/' || pid || '/cmdline', 0, 200, true)) > 0`
		if got := n.Exec("postgres", tenants); got != "5" {
			return errors.New(got)
		}
		return nil
	})
	visitAll(20, 1, "dbname=counted user=tenant%d")
	mustQuery(t, dba, "ROLLBACK")
	blocked.Wait()
	visitAll(12, 12, "dbname=limited application_name=worker%d")
}

// TestFullPoolAdmitsSlowLoginsTogether has room for two probes, whose logins alone would take half a minute.
func TestFullPoolAdmitsSlowLoginsTogether(t *testing.T) {
	c, _ := startOne(t)
	n := c.Nodes[0]
	n.MustRun("config", "set", "max_connections=40")
	n.MustRun("restart")
	createRoles(c.Primary(), 140)
	p := c.StartProxy(c.IssueProxy("web"), "--pool")
	for round, pool := range []string{"a new pool", "a full pool"} {
		began := time.Now()
		failures := inParallel(70, 70, func(i int) error {
			conn, err := connect(t.Context(), p.Listen, fmt.Sprintf("options='-c post_auth_delay=1' user=tenant%d", 70*round+i))
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = conn.Conn().Close() })
			_, err = query(conn, "SELECT 1")
			return err
		})
		took := time.Since(began)
		t.Logf("%s admitted 70 roles in %s", pool, took.Round(100*time.Millisecond))
		if len(failures) > 0 || took > 20*time.Second {
			t.Errorf("%d failed: %v", len(failures), failures[:min(len(failures), 1)])
		}
	}
}
