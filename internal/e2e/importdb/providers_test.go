package importdb_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// In these tests a plain server behaves as a managed service is documented to.

const oneTable = "SET ROLE app; CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1); RESET ROLE"

// interruptCutover kills the agent while the source is closed, and waits until it has reopened it.
func (s *site) interruptCutover() {
	s.t.Helper()
	n := s.Primary()
	blocker := connect(s.t, n.SuperuserDSN("postgres"))
	locked := s.atStep("closing the source", func() {
		if err := blocker.Exec(s.t.Context(), "BEGIN; LOCK holdfast_import.state").Close(); err != nil {
			s.t.Error(err)
		}
	})
	killed := s.atStep("confirming", func() { n.SignalAgent(syscall.SIGKILL) })
	ended := make(chan int)
	go func() { ended <- s.run(n, cutover...).Code }()
	locked()
	killed()
	_ = blocker.Close(s.t.Context())
	s.Eventually("the end of the agent", func() error {
		if n.Running() {
			return errors.New("it runs")
		}
		return nil
	})
	n.Start()
	if code := <-ended; code == 0 {
		s.t.Fatal("the cutover was not interrupted")
	}
	s.awaitReady()
	s.onSource("INSERT INTO t VALUES (2)")
}

// startNeonProxy hides the SQLSTATE of failed logins, and drops default_transaction_read_only.
func startNeonProxy(t *testing.T, sourcePort int) (port int) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	sqlState := regexp.MustCompile("\x00C[0-9A-Z]{5}\x00")
	serve := func(client, server net.Conn) error {
		message, err := pgproto3.NewBackend(client, client).ReceiveStartupMessage()
		if err != nil {
			return err
		}
		if startup, ok := message.(*pgproto3.StartupMessage); ok {
			delete(startup.Parameters, "default_transaction_read_only")
		}
		packet, _ := message.Encode(nil)
		go func() {
			_, _ = io.Copy(server, io.MultiReader(bytes.NewReader(packet), client))
			_ = server.Close()
		}()
		for kind := byte(0); kind != 'Z'; {
			header := make([]byte, 5)
			if _, err := io.ReadFull(server, header); err != nil {
				return err
			}
			body := make([]byte, binary.BigEndian.Uint32(header[1:])-4)
			_, _ = io.ReadFull(server, body)
			if kind = header[0]; kind == 'E' {
				body = sqlState.ReplaceAll(body, []byte("\x00CXX000\x00"))
			}
			_, _ = client.Write(append(header, body...))
		}
		_, err = io.Copy(client, server)
		return err
	}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			go func() {
				defer func() { _ = client.Close() }()
				if server, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", sourcePort)); err == nil {
					_ = serve(client, server) // the import reports a lost connection
					_ = server.Close()
				}
			}()
		}
	}()
	return l.Addr().(*net.TCPAddr).Port
}

func TestNeon(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.port = startNeonProxy(t, s.source.port)
	s.create("neondb", oneTable)
	s.applyFixes(s.check(4, nil, "may not replicate"))
	s.begin()
	s.interruptCutover()
	s.finish()
	s.require("rows", s.onTarget("SELECT count(*) FROM t"), "2")
	s.require("slots", s.source.admin("postgres", "SELECT count(*) FROM pg_replication_slots"), "0")
}

// TestHeroku has one role, which can enter one database and cannot replicate.
func TestHeroku(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.create("d8rm", oneTable, "REVOKE CONNECT ON DATABASE postgres, template1, d8rm FROM PUBLIC")
	s.check(0, []string{"--offline"}, "open to one session")
	s.begin("--offline")
	s.interruptCutover()
	s.finish()
	s.require("rows", s.onTarget("SELECT count(*) FROM t"), "2")
	s.require("the source is read-only", s.onSource("SHOW transaction_read_only"), "on")
	s.onSource(s.awaitPhase(pgimport.PhaseDone).ReopenSQL...)
	s.Eventually("writes to the source", func() error {
		_, err := query(s.source.loginDSN("app", ownerPassword)+" dbname=d8rm", "INSERT INTO t VALUES (3)")
		return err
	})
}

// TestRDSAndAzure moves to a later major, with grants on functions that it lacks, while the
// providers' superusers and a monitor are connected.
func TestRDSAndAzure(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
	s := newSite(t, 14)
	s.create("managed", oneTable, "CREATE ROLE rdsadmin LOGIN SUPERUSER; CREATE ROLE azuresu LOGIN SUPERUSER; CREATE ROLE monitor LOGIN SUPERUSER; CREATE ROLE rds_replication",
		"CREATE EXTENSION pg_stat_statements", "GRANT EXECUTE ON FUNCTION pg_start_backup(text, bool, bool), pg_stat_statements_reset(oid, oid, bigint), pg_switch_wal() TO app",
		`SET ROLE app; CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE FUNCTION two() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN one() + 1; END';
		CREATE MATERIALIZED VIEW v AS SELECT two()`)
	s.applyFixes(s.check(4, nil, `LOGIN IN ROLE "app", "pg_signal_backend", "rds_replication";`))
	s.source.admin("postgres", "ALTER ROLE holdfast_import REPLICATION") // what the group stands for on RDS
	s.applyFixes(s.check(4, nil, "one() does not exist"))                // since 17, a refresh has no search_path either
	s.check(0, nil, "pg_catalog.pg_start_backup", "public.pg_stat_statements_reset")
	connect(t, s.source.adminDSN("managed")+" user=azuresu")
	provider := connect(t, s.source.adminDSN("managed")+" user=rdsadmin")
	s.begin()

	connect(t, s.source.adminDSN("managed")+" user=monitor")
	s.expect(4, cutover, "sessions of monitor", "--allow-superuser")
	must(t, provider.Exec(t.Context(), "BEGIN; INSERT INTO t VALUES (2)").Close())
	s.expect(4, append(cutover, "--allow-superuser", "monitor"), "sessions of rdsadmin")
	must(t, provider.Exec(t.Context(), "COMMIT").Close())
	s.finish("--allow-superuser", "monitor")
	s.require("the target", s.onTarget(`SELECT concat_ws(' ', count(*), (SELECT two FROM v), has_function_privilege('pg_switch_wal()', 'EXECUTE'),
		ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper AND rolname !~ '^(holdfast|postgres)')) FROM t`), "2 2 t {}")
}

// TestSupabase has schemas of reserved roles, and a user who can read every password.
func TestSupabase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	s.create("project", oneTable, `GRANT pg_read_all_data TO app;
		CREATE ROLE supabase_admin LOGIN SUPERUSER PASSWORD 'theirs'; CREATE ROLE supabase_auth_admin LOGIN CREATEROLE PASSWORD 'theirs'; CREATE ROLE keeper;
		CREATE SCHEMA auth AUTHORIZATION supabase_auth_admin; CREATE SCHEMA "Real*time" AUTHORIZATION keeper; CREATE SCHEMA "Real time" AUTHORIZATION app;
		SET ROLE supabase_auth_admin; CREATE TABLE auth.users (n int PRIMARY KEY); INSERT INTO auth.users VALUES (1);
		SET ROLE keeper; CREATE TABLE "Real*time".messages (n int PRIMARY KEY); CREATE SEQUENCE "Real*time".ids;
		SET ROLE supabase_admin; CREATE EXTENSION hstore SCHEMA "Real*time"; UPDATE pg_extension SET extname = 'theirs' WHERE extname = 'hstore';
		CREATE FUNCTION "Real*time".watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
		CREATE EVENT TRIGGER watch ON ddl_command_end EXECUTE FUNCTION "Real*time".watch(); COMMENT ON EVENT TRIGGER watch IS 'theirs';
		CREATE PUBLICATION supabase_realtime FOR TABLE t, "Real*time".messages; ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES auth.users`)
	exclude := []string{"--exclude-schema", "Real*time"}
	s.check(4, nil, `--exclude-schema "Real*time"`, "extension theirs is missing")
	s.check(4, []string{"--exclude-schema", "realtime"}, `no schema "realtime"`)
	s.check(4, append(exclude, "--exclude-schema", "auth"), "it needs schema auth")
	s.check(0, exclude, "while writes are stopped: auth.users", "event trigger watch", "role: supabase_admin, supabase_auth_admin")
	s.begin(exclude...)
	s.expect(4, s.start(), "finish or abort it first")
	s.source.admin("project", `INSERT INTO auth.users VALUES (2); INSERT INTO t VALUES (2); CREATE TABLE "Real*time".later ()`)
	s.finish()
	s.require("the target", s.Primary().Exec("project", `SELECT concat_ws(' ', count(*), ARRAY(SELECT nspname FROM pg_namespace WHERE nspname ~ '^Real'),
		ARRAY(SELECT rolname FROM pg_authid WHERE rolname ~ '^supabase' AND (rolsuper OR rolcanlogin OR rolcreaterole OR rolpassword IS NOT NULL)))
		FROM t JOIN auth.users USING (n)`), `2 {"Real time"} {}`)
	mustQuery(t, s.Primary().AppDSN()+" dbname=project user=writer password=writer-secret", "SELECT 1")
}

// TestCron: pg_cron's scheduler stays connected as a superuser, and no job may run on both sides.
func TestCron(t *testing.T) {
	testenv.SkipUnlessLong(t)
	libraries, _ := filepath.Glob("/usr/lib/postgresql/*/lib/pg_cron.so")
	if len(libraries) == 0 {
		testenv.SkipMissing(t, "pg_cron", "run scripts/deps drivers")
	}
	t.Setenv("HOLDFAST_PG_BINDIR", filepath.Join(libraries[0], "../../bin"))
	s := newSite(t, 0, "shared_preload_libraries = pg_cron", "cron.database_name = jobs", "cron.use_background_workers = on")
	s.createImportRole()
	s.create("jobs", oneTable, "CREATE EXTENSION pg_cron", "GRANT USAGE ON SCHEMA cron TO app", "SET ROLE app",
		"SELECT cron.schedule('* * * * *', 'UPDATE t SET n = n + 1'), cron.schedule('@yearly', 'SELECT')", "RESET ROLE", "UPDATE cron.job SET active = false WHERE jobid = 2")
	s.source.admin("postgres", "GRANT pg_read_all_data TO holdfast_import")
	s.check(4, nil, "cron.database_name=jobs")
	s.Primary().MustRun("config", "set", "shared_preload_libraries=pg_cron", "cron.database_name=jobs", "cron.use_background_workers=on")
	s.Primary().MustRun("restart")
	s.AwaitHealthy()
	s.begin()
	const active = "SELECT array_agg(active ORDER BY jobid) FROM cron.job"
	s.require("before the cutover", s.Primary().Exec("jobs", active), "{f,f}")
	s.require("schedulers", s.source.admin("jobs", "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pg_cron scheduler'"), "1")
	s.finish()
	s.require("after the cutover", s.Primary().Exec("jobs", active), "{t,f}")
	s.require("jobs with another port", s.Primary().Exec("jobs", "SELECT count(*) FROM cron.job WHERE nodeport <> current_setting('port')::int"), "0")
	before := s.onTarget("SELECT n FROM t")
	s.Eventually("a run of the job", func() error {
		if s.onTarget("SELECT n FROM t") == before {
			return errors.New("none so far")
		}
		return nil
	})
}
