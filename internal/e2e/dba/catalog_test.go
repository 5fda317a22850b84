package dba

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// hostileSettings would each break a session that inherited them.
func hostileSettings(major int) []string {
	all := []string{"default_transaction_isolation = serializable", "default_transaction_read_only = on", "default_transaction_deferrable = on",
		"statement_timeout = 1", "lock_timeout = 1", "idle_in_transaction_session_timeout = 1", "search_path = nowhere", "role = app",
		"DateStyle = German", "client_encoding = SJIS", "standard_conforming_strings = off", "bytea_output = escape", "exit_on_error = on",
		"session_preload_libraries = missing", "local_preload_libraries = missing", "log_statement = 'all'", "temp_file_limit = 0"}
	if major >= 14 {
		all = append(all, "idle_session_timeout = 1")
	}
	if major >= 17 {
		all = append(all, "transaction_timeout = 1")
	}
	return all
}

const terminateAgent = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE application_name = 'holdfast'"

// TestUserSettings fails over and rewinds under settings at every level.
func TestUserSettings(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p := s.Primary()
	if schema := p.Exec("postgres", "CREATE TABLE mine (id int)", "SELECT schemaname FROM pg_tables WHERE tablename = 'mine'"); schema != "public" {
		t.Errorf("the superuser's table is in schema %q", schema)
	}
	if tables := p.Exec("postgres", "CREATE PUBLICATION everything FOR ALL TABLES", "SELECT string_agg(tablename, ',') FROM pg_publication_tables"); tables != "mine" {
		t.Errorf("FOR ALL TABLES publishes %s", tables)
	}
	for _, setting := range hostileSettings(s.major) {
		p.Exec("app", "ALTER DATABASE postgres SET "+setting, "ALTER ROLE holdfast IN DATABASE postgres SET "+setting,
			"ALTER ROLE holdfast_rewind SET "+setting, "ALTER ROLE holdfast_rewind IN DATABASE postgres SET "+setting, "ALTER ROLE holdfast_replication SET "+setting)
	}
	p.Exec("app", "ALTER DATABASE app SET default_transaction_isolation = 'read committed'")
	s.awaitReplay()
	for _, n := range s.Nodes {
		n.Exec("app", "ALTER SYSTEM SET default_transaction_isolation = serializable", "ALTER SYSTEM SET lc_messages = 'POSIX'",
			"ALTER SYSTEM SET max_standby_streaming_delay = -1", "SELECT pg_reload_conf()", terminateAgent)
		n.MustRun("config", "reload")
		n.Exec("app", "ALTER SYSTEM SET max_standby_streaming_delay = -1", "SELECT pg_reload_conf()")
	}
	for _, n := range s.Nodes {
		s.awaitTrue(n, "SELECT count(*) = 1 FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf'")
	}
	s.requireUndisturbed()
	s.failOverAndRewind()
}

const postgresUsable = `SELECT EXISTS (SELECT FROM pg_database WHERE datname = 'postgres' AND datallowconn AND datconnlimit NOT BETWEEN 0 AND 15)
	AND (SELECT bool_and(datname = 'postgres') FROM pg_stat_activity WHERE application_name = 'holdfast')`

func TestPostgresDatabaseChanges(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p := s.Primary()
	for _, statements := range [][]string{
		{"DROP DATABASE postgres WITH (FORCE)", "SELECT pg_sleep(0.5)", "CREATE DATABASE meanwhile"},
		{"DROP DATABASE postgres"},
		{"ALTER DATABASE postgres RENAME TO former"},
		{"CREATE DATABASE copied TEMPLATE postgres"},
		{"ALTER DATABASE postgres ALLOW_CONNECTIONS false CONNECTION LIMIT 0", terminateAgent},
		{"ALTER DATABASE template1 ALLOW_CONNECTIONS false", "DROP DATABASE postgres WITH (FORCE)"},
		{"ALTER DATABASE template1 ALLOW_CONNECTIONS true", "DROP DATABASE former", "DROP DATABASE copied", "DROP DATABASE meanwhile"},
	} {
		t.Log(statements)
		if _, err := p.Query("app", statements...); err != nil {
			t.Error(err)
		}
		s.awaitTrue(p, postgresUsable)
		s.requireUndisturbed()
	}
	p.Exec("postgres", "BEGIN", "LOCK pg_class, pg_proc", "SELECT pg_sleep(4)", "COMMIT")
	p.Exec("postgres", "VACUUM FULL")
	s.requireUndisturbed()

	p.Exec("app", "DROP DATABASE postgres WITH (FORCE)")
	s.failOverAndRewind() // before any repair
}

func TestRoleChanges(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p := s.Primary()
	p.Exec("postgres", "CREATE FUNCTION deny() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN IF current_setting('application_name') <> '' THEN RAISE 'denied'; END IF; END$$",
		"ALTER FUNCTION deny OWNER TO postgres", "CREATE EVENT TRIGGER no_ddl ON ddl_command_start EXECUTE FUNCTION deny()")
	if s.major >= 17 {
		p.Exec("postgres", "CREATE EVENT TRIGGER no_login ON login EXECUTE FUNCTION deny()")
	}
	const terminateStreams = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication"
	for _, statements := range [][]string{
		{"ALTER ROLE holdfast NOLOGIN", terminateAgent},
		{"ALTER ROLE holdfast NOSUPERUSER CONNECTION LIMIT 0", terminateAgent},
		{"ALTER ROLE holdfast NOSUPERUSER NOLOGIN; DROP ROLE holdfast_rescue"},
		{"ALTER ROLE holdfast RENAME TO renamed", terminateAgent},
		{"DROP ROLE holdfast"},
		{"ALTER ROLE holdfast_replication NOREPLICATION NOLOGIN", terminateStreams},
		{"DROP ROLE holdfast_replication"},
		{"DROP OWNED BY holdfast_rewind; DROP ROLE holdfast_rewind", "REVOKE ALL ON DATABASE postgres FROM PUBLIC", "REVOKE ALL ON pg_database, pg_tablespace FROM PUBLIC"},
		{"DO $$BEGIN FOR i IN 1..200 LOOP PERFORM pg_stat_clear_snapshot(), pg_sleep(0.02), (" + terminateAgent + "); END LOOP; END$$"},
	} {
		t.Log(statements)
		p.Exec("postgres", append([]string{"SET SESSION AUTHORIZATION postgres"}, statements...)...)
		s.awaitTrue(p, `SELECT count(*) = 4 AND count(*) FILTER (WHERE rolsuper) = 2
			AND (SELECT count(*) FROM pg_stat_replication WHERE usename = 'holdfast_replication') = 2
			AND (SELECT count(*) FROM pg_stat_activity WHERE application_name = 'holdfast' AND query LIKE '%slot_type = ''logical'' AND%') = 1
			FROM pg_roles WHERE rolname LIKE 'holdfast%' AND rolname <> 'holdfast_explain' AND rolcanlogin`)
		s.requireUndisturbed()
	}
	for _, n := range s.Standbys() {
		s.awaitTrue(n, "SELECT count(*) <= 1 FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename IS NULL") // the maintainer has another role set
		n.Exec("app", "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots")
		s.awaitTrue(n, "SELECT count(*) = 2 FROM pg_replication_slots")
	}
	s.failOverAndRewind()
}

// TestLockout takes away both of the agent's roles and all of its sessions at once.
func TestLockout(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p := s.Primary()
	began := time.Now()
	// The agent repairs its roles if it looks at them before its sessions end.
	p.Exec("app", "SET synchronous_commit = local", `DO $$BEGIN
		WHILE EXISTS (SELECT FROM pg_roles WHERE rolname IN ('holdfast', 'holdfast_rescue') AND rolcanlogin) LOOP
			LOCK pg_authid IN SHARE ROW EXCLUSIVE MODE;
			ALTER ROLE holdfast NOLOGIN;
			ALTER ROLE holdfast_rescue NOLOGIN;
			COMMIT;
			WHILE (`+terminateAgent+`) > 0 LOOP
				PERFORM pg_sleep(0.02), pg_stat_clear_snapshot();
			END LOOP;
		END LOOP; END$$`)
	s.awaitAlarm(p, "agent-sql", "not permitted to log in")
	s.Await("unknown writes", func(st api.Status) bool { return st.AgentLockedOut() && st.Writes().Answer == api.Unknown })
	s.load.AwaitWrites()
	log, err := os.ReadFile(filepath.Join(p.StateDir(), "postgres.log"))
	if n := strings.Count(string(log), "not permitted to log in"); err != nil || n > 10+int(5*time.Since(began).Seconds()) {
		t.Errorf("%d logins were refused in %s (%v)", n, time.Since(began), err)
	}
	p.MustRun("restart")
	s.awaitTrue(s.Primary(), "SELECT true")
	s.AwaitHealthy()
	s.load.Verify()
}

// TestDumpAllRestore restores a cluster's own dump, which drops and recreates our roles and database.
func TestDumpAllRestore(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p := s.Primary()
	p.Exec("postgres", "CREATE TABLE kept AS SELECT generate_series(1, 100)")
	s.awaitTrue(p, "SELECT rolconfig IS NOT NULL FROM pg_roles WHERE rolname = 'holdfast_rewind'")
	tool := func(name string, args ...string) string {
		out, err := exec.CommandContext(t.Context(), filepath.Join(s.BinDir, name), append(args, "-d", p.SuperuserDSN("postgres"))...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", name, err, out)
		}
		return string(out)
	}
	dump := filepath.Join(t.TempDir(), "all.sql")
	tool("pg_dumpall", "--clean", "--exclude-database=app", "-f", dump)
	for line := range strings.Lines(tool("psql", "-Xq", "-f", dump)) {
		// Roles that are in use and the application's database cannot be dropped on any server.
		if strings.Contains(line, "ERROR") && !strings.Contains(line, "role ") && !strings.Contains(line, "current user") && !strings.Contains(line, `database "app"`) {
			t.Error(line)
		}
	}
	if rows := p.Exec("postgres", "SELECT count(*) FROM kept"); rows != "100" {
		t.Errorf("%s rows after the restore", rows)
	}
	s.requireUndisturbed()
	s.failOverAndRewind()
}

// TestLegacySchema covers the table that earlier versions create.
func TestLegacySchema(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{}, "max_prepared_transactions: 2")
	p := s.Primary()
	p.Exec("postgres", "CREATE SCHEMA holdfast; CREATE TABLE holdfast.epochs (epoch bigint PRIMARY KEY, node text NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp())")
	s.Eventually("public to be the default schema", func() error {
		if schema := p.Exec("postgres", "SELECT current_schema()"); schema != "public" {
			return fmt.Errorf("it is %s", schema)
		}
		return nil
	})
	p.Exec("postgres", "BEGIN", "LOCK holdfast.epochs", "PREPARE TRANSACTION 'survives a failover'")
	s.failOverAndRewind()
}
