package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestManyTables(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}, false)
	const tables = 20000
	for n := 0; n < tables; n += 1000 {
		c.Primary().Exec(app, fmt.Sprintf("DO $$ BEGIN FOR n IN %d..%d LOOP EXECUTE format('CREATE TABLE t%%s (n int)', n); END LOOP; END $$", n, n+999))
	}
	c.Primary().Exec(app, "INSERT INTO t19999 VALUES (7)")
	c.AwaitHealthy()
	must(t, c.begin(c.Primary()).Wait())
	c.expectVersion("18")
	if got := c.Primary().Exec(app, "SELECT n || ' ' || (SELECT count(*) FROM pg_tables WHERE schemaname = 'public') FROM t19999"); got != fmt.Sprint("7 ", tables) {
		t.Errorf("a row and the number of tables: %s", got)
	}
	c.awaitClean()
	c.expectLinked(1)
}

// A stopped checkpointer makes the shutdown checkpoint take longer than any other stop may.
func TestSlowShutdownCheckpoint(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{}, false)
	primary, load := c.Primary(), c.StartLoad()
	var checkpointer, session int
	_, err := fmt.Sscan(primary.Exec(app, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"), &checkpointer)
	must(t, err)
	conn, err := pgconn.Connect(t.Context(), primary.SuperuserDSN(app))
	must(t, err)
	defer func() { _ = conn.Close(t.Context()) }()
	session = int(conn.PID())
	must(t, syscall.Kill(session, syscall.SIGSTOP)) // holds the shutdown until the checkpointer is stopped too
	command := c.begin(primary)
	c.await("the shutdown", func() bool {
		pid, _ := os.ReadFile(filepath.Join(primary.DataDir(), "postmaster.pid"))
		return strings.Contains(string(pid), "stopping")
	})
	must(t, syscall.Kill(checkpointer, syscall.SIGSTOP))
	must(t, syscall.Kill(session, syscall.SIGCONT))
	time.Sleep(70 * time.Second) // the length of the fault
	must(t, syscall.Kill(checkpointer, syscall.SIGCONT))
	must(t, command.Wait())
	c.expectVersion("18")
	load.Verify()
	c.awaitClean()
	c.expectLinked(2)
}

// The schema is copied while it changes, and the database's settings would stop any other session.
func TestBusyAndHostileDatabase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{Nodes: []string{"a"}, BinDir: testenv.PostgresMajor(t, 13)}, false)
	a, space := c.Primary(), c.postgresDir(filepath.Join(c.Dir, "space"))
	a.Exec(app, "CREATE TABLESPACE cold LOCATION '"+space+"'", "CREATE DATABASE far TABLESPACE cold",
		"CREATE TABLE big (id serial PRIMARY KEY, body text) TABLESPACE cold", "INSERT INTO big (body) SELECT repeat(md5(g::text), 20) FROM generate_series(1, 100000) g",
		"VACUUM FULL pg_class", "VACUUM FULL pg_proc", "SELECT lo_from_bytea(0, 'large')", "VACUUM FULL pg_largeobject")
	stop := make(chan struct{})
	var writers sync.WaitGroup
	for _, statements := range [][]string{
		{"UPDATE big SET body = body || 'x' WHERE id % 1000 = (random() * 999)::int", "VACUUM big"},
		{"CREATE TABLE brief (id serial PRIMARY KEY, body text)", "INSERT INTO brief (body) SELECT 'x' FROM generate_series(1, 1000)", "TRUNCATE brief", "DROP TABLE brief"},
	} {
		writers.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(20 * time.Millisecond):
					if _, err := a.Query(app, statements...); err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	endWriters := sync.OnceFunc(func() { close(stop); writers.Wait() })
	defer endWriters()
	c.expect(a, 0, c.args("--check"))
	c.expect(a, 0, c.args("--check"))
	endWriters()

	a.Exec("far", `CREATE SCHEMA lib; CREATE FUNCTION lib.twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2 * $1';
		CREATE FUNCTION lib.outer(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN twice($1); END';
		SET search_path = public, lib; CREATE TABLE unqualified AS SELECT generate_series(1, 100000) n; CREATE INDEX ON unqualified (lib.outer(n));
		CREATE TABLE small AS SELECT 1 n;
		CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''fired''; END';
		CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse(); ALTER EVENT TRIGGER refuse ENABLE ALWAYS;
		ALTER DATABASE far SET search_path = public, lib; ALTER DATABASE far SET role = app;
		ALTER DATABASE far SET default_transaction_read_only = on; ALTER DATABASE far SET statement_timeout = 1`)
	const analyzed = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_stat_user_tables WHERE last_analyze IS NOT NULL"
	patient := func(sql string) string {
		conn, err := pgconn.Connect(t.Context(), a.SuperuserDSN("far")+" options='-c statement_timeout=0 -c role=none -c default_transaction_read_only=off'")
		must(t, err)
		defer func() { _ = conn.Close(t.Context()) }()
		results, err := conn.Exec(t.Context(), sql).ReadAll()
		must(t, err)
		return string(results[len(results)-1].Rows[0][0])
	}
	if r := c.expect(a, 0, []string{"upgrade", "--bin", testenv.PostgresMajor(t, 16), "--yes"}); strings.Contains(r.Stdout, "statistics") || patient(analyzed) != "small unqualified" {
		t.Error("ANALYZE does not see the database's search_path")
	}
	// From 17 on, maintenance has no search_path of its own.
	c.expect(a, 0, []string{"upgrade", "--bin", testenv.PostgresMajor(t, 17), "--yes"}, "statistics are incomplete", "public.unqualified in database far")
	if got := patient(analyzed); got != "small" {
		t.Errorf("analyzed: %s", got)
	}
	patient(`SET event_triggers = off; DROP TABLE unqualified; CREATE EVENT TRIGGER no_login ON login EXECUTE FUNCTION refuse(); ALTER EVENT TRIGGER no_login ENABLE ALWAYS; SELECT 1`)
	c.expect(a, 0, c.args("--yes"))
	if got := a.Exec(app, "SELECT count(*) FROM big"); got != "100000" {
		t.Errorf("%s rows", got)
	}
	c.awaitClean()
}

// The rehearsal passed, but the role's settings change before the stop.
func TestLoginFailsAfterTheCheck(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{Nodes: []string{"a"}}, false)
	a := c.Primary()
	command, rehearsed := c.begin(a), a.DataDir()+".holdfast-upgrade-check/new/holdfast.work"
	c.await("the rehearsal", func() bool { return exists(rehearsed) })
	a.Exec(app, "ALTER ROLE app SET session_preload_libraries = adminpack")
	if command.Wait() == nil {
		t.Error("the command succeeded")
	}
	c.expectVersion(c.old)
	if s, err := a.Status(); err != nil || s.Upgrade == nil || !strings.Contains(s.Upgrade.Reason, "role app cannot log in") {
		t.Errorf("%+v, %v", s.Upgrade, err)
	}
	c.awaitClean()
}
