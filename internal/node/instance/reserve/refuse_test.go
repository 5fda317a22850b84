package reserve

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

// fullServer is a real server on which the triggers refuse.
type fullServer struct {
	*pgtest.Server
	t          *testing.T
	refuser    *refuser
	agent, app *pgx.Conn
}

func startFull(t *testing.T, settings ...string) *fullServer {
	s := &fullServer{Server: pgtest.Start(t, append(settings, "fsync=off", pgconf.RefuseSetting+"=on")...), t: t}
	s.refuser = newRefuser(&Keeper{Env: &pgenv.Env{}})
	s.refuser.Log = slog.New(slog.DiscardHandler)
	s.app = s.connect("")
	var err error
	s.agent, err = pgsession.Open(t.Context(), pgsession.Superuser(0).For(s.app.Config()), "lock_timeout", "100ms")
	s.must(err)
	t.Cleanup(func() { _ = s.agent.Close(context.Background()) })
	return s
}

func (s *fullServer) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *fullServer) connect(database string) *pgx.Conn {
	s.t.Helper()
	config, err := pgx.ParseConfig(s.DSN())
	s.must(err)
	if database != "" {
		config.Database = database
	}
	c, err := pgx.ConnectConfig(s.t.Context(), config)
	s.must(err)
	s.t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func (s *fullServer) exec(c *pgx.Conn, statements ...string) {
	s.t.Helper()
	for _, sql := range statements {
		if _, err := c.Exec(s.t.Context(), sql); err != nil {
			s.t.Fatalf("%s: %v", sql, err)
		}
	}
}

func (s *fullServer) count(from string) (n int) {
	s.t.Helper()
	s.must(s.agent.QueryRow(s.t.Context(), "SELECT count(*) FROM "+from).Scan(&n))
	return n
}

func (s *fullServer) guard() {
	s.t.Helper()
	s.refuser.now.view.Level = cluster.SpaceReserve
	s.must(s.refuser.guard(s.t.Context(), s.agent))
}

func (s *fullServer) wantRefused(sql string) {
	s.t.Helper()
	if _, err := s.app.Exec(s.t.Context(), sql); pgsession.SQLState(err) != "53100" {
		s.t.Errorf("%s: %v, want the refusal", sql, err)
	}
}

// A standby replays an exclusive lock, which needs the same readers to end as on the primary.
func TestRemovalTakesNoExclusiveLock(t *testing.T) {
	s := startFull(t)
	s.exec(s.app, `CREATE TABLE t (n int); CREATE TABLE parts (n int) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF parts DEFAULT; CREATE VIEW v AS TABLE t;
		CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
		CREATE TRIGGER own INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION nothing()`)
	dependencies := s.count("pg_depend")
	s.guard()
	writes := []string{"INSERT INTO t VALUES (1)", "INSERT INTO parts VALUES (1)", "INSERT INTO part VALUES (1)", "INSERT INTO v VALUES (1)"}
	for _, sql := range writes {
		s.wantRefused(sql)
	}
	report := s.connect("")
	s.exec(report, "BEGIN; TABLE v; TABLE parts; DELETE FROM t")
	s.refuser.now.view.Level = cluster.SpaceAmple
	unguard := func() error { return s.refuser.unguard(t.Context(), s.agent) }
	for range 2 {
		if err := unguard(); err == nil || s.count("pg_trigger") != 1 {
			t.Fatalf("beside an open transaction: %v, and %d triggers; want the function to stay, and one trigger", err, s.count("pg_trigger"))
		}
	}
	s.exec(s.app, writes...) // the setting is still on
	s.exec(report, "COMMIT")
	s.must(unguard())
	s.exec(s.app, writes...)
	if s.count("pg_proc WHERE proname ~ '^holdfast'") > 0 || s.count("pg_depend") != dependencies {
		t.Error("the function or a dependency is left")
	}
}

func TestEventTriggersMayLogADrop(t *testing.T) {
	s := startFull(t)
	s.exec(s.app, `CREATE SCHEMA audit; CREATE TABLE audit.log (tag text); CREATE TABLE big (); CREATE TABLE t (n int);
		CREATE FUNCTION audit.add(text) RETURNS void LANGUAGE sql AS 'INSERT INTO audit.log VALUES ($1)';
		CREATE FUNCTION audit."Log DDL"() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM audit.add(tg_tag); END';
		CREATE EVENT TRIGGER early ON ddl_command_start EXECUTE FUNCTION audit."Log DDL"();
		CREATE EVENT TRIGGER late ON sql_drop EXECUTE FUNCTION audit."Log DDL"()`)
	s.guard()
	s.wantRefused("SELECT audit.add('no DDL')")
	s.wantRefused("DROP TABLE big; INSERT INTO t VALUES (1)")
	s.exec(s.app, "DROP TABLE big")
	if n := s.count("audit.log WHERE tag = 'DROP TABLE'"); n != 2 {
		t.Errorf("the log has %d rows of the drop, want 2", n)
	}
}

func TestSubscriptionIntoPartitionsIsRefused(t *testing.T) {
	s := startFull(t, "wal_level=logical")
	s.exec(s.app, "CREATE DATABASE source", `CREATE TABLE t (n int) PARTITION BY LIST (n);
		CREATE TABLE middle PARTITION OF t DEFAULT PARTITION BY LIST (n); CREATE TABLE leaf PARTITION OF middle DEFAULT`)
	source := s.connect("source")
	s.exec(source, "CREATE TABLE t (n int); CREATE PUBLICATION p FOR TABLE t", "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
	conninfo := strings.ReplaceAll(s.DSN()+" dbname=source", "'", "''")
	s.exec(s.app, "CREATE SUBSCRIPTION s CONNECTION '"+conninfo+"' PUBLICATION p WITH (create_slot = false, copy_data = false)")
	s.guard()
	s.exec(source, "INSERT INTO t VALUES (1)")
	for deadline := time.Now().Add(time.Minute); !strings.Contains(s.Log(), "cannot write to leaf"); time.Sleep(20 * time.Millisecond) {
		if s.count("public.t") > 0 || time.Now().After(deadline) {
			t.Fatalf("the subscription was not refused:\n%s", s.Log())
		}
	}
	s.wantRefused("INSERT INTO t VALUES (2)")
}

func TestDumpHasNoTraceOfTheRefusal(t *testing.T) {
	s := startFull(t)
	s.exec(s.app, `CREATE TABLE t (); CREATE ROLE api;
		ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO api`)
	s.guard()
	if dump := s.Run("pg_dump", s.DSN()); strings.Contains(dump, "holdfast_refuse") {
		t.Errorf("the dump names the function:\n%s", dump)
	}
	s.exec(s.app, "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM api; DROP ROLE api")
}

func TestUpgradeOverlooksTheFunction(t *testing.T) {
	s := startFull(t)
	s.exec(s.app, "CREATE TABLE t ()")
	s.guard()
	if changes, err := undumped.Find(t.Context(), s.agent); err != nil || len(changes) > 0 {
		t.Errorf("a dump would lose %v (%v)", changes, err)
	}
}

// It counts work, so the speed of the machine does not matter.
func TestManyTablesAreGuardedInLinearTime(t *testing.T) {
	const tables = 1000
	s := startFull(t)
	s.exec(s.app, "ANALYZE pg_trigger", fmt.Sprintf(`DO $$BEGIN FOR i IN 1..%d LOOP EXECUTE format('CREATE TABLE t%%s ()', i); END LOOP; END$$`, tables))
	nextTransaction := func() (id int) {
		s.must(s.agent.QueryRow(t.Context(), "SELECT txid_current()").Scan(&id))
		return id
	}
	writer := s.connect("")
	s.exec(writer, "BEGIN; INSERT INTO t7 DEFAULT VALUES")
	began := nextTransaction()
	s.guard()
	if used := nextTransaction() - began; used > tables/10 || s.count("pg_trigger WHERE tgisinternal AND tgenabled = 'A'") != tables {
		t.Errorf("%d transactions have guarded %d tables", used, s.count("pg_trigger"))
	}
	if writer.Ping(t.Context()) == nil {
		t.Error("a transaction that had written is still open")
	}
	s.exec(s.agent, "BEGIN")
	const reads = "SELECT pg_stat_get_xact_tuples_returned('pg_trigger'::regclass)"
	var before, after int
	s.must(s.agent.QueryRow(t.Context(), reads).Scan(&before))
	s.guard()
	s.must(s.agent.QueryRow(t.Context(), reads).Scan(&after))
	if after-before > 10*tables {
		t.Errorf("the next round read %d rows of pg_trigger", after-before)
	}
}
