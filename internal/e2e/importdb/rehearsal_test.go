package importdb_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// site is a source and a cluster of one member, between which a test moves several databases of
// the role app.
type site struct {
	*move
	port           int    // of the source, or of a proxy in front of it
	user, database string // of the next import
}

func newSite(t testing.TB, major int, settings ...string) *site {
	m := &move{t: t, Cluster: clustertest.New(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--profile", "patient"}})}
	bin := m.BinDir
	if major != 0 {
		bin = testenv.PostgresMajor(t, major)
	}
	m.Nodes[0].Start()
	m.source = startSource(t, bin, settings...)
	m.source.admin("postgres", "CREATE ROLE app LOGIN PASSWORD '"+ownerPassword+"'")
	m.AwaitHealthy()
	return &site{move: m, port: m.source.port, user: "app"}
}

// createImportRole follows the manual.
func (s *site) createImportRole() {
	s.source.admin("postgres", "CREATE ROLE holdfast_import LOGIN REPLICATION BYPASSRLS PASSWORD '"+ownerPassword+"' IN ROLE app, pg_signal_backend")
	s.user = "holdfast_import"
}

// create makes the database of the next import. The superuser runs the statements.
func (s *site) create(database string, statements ...string) {
	s.t.Helper()
	s.database = database
	s.source.admin("postgres", "CREATE DATABASE "+database+" OWNER app")
	s.source.admin(database, statements...)
}

func (s *site) start(flags ...string) []string {
	return append([]string{"start", fmt.Sprintf("postgres://%s@127.0.0.1:%d/%s?sslmode=disable", s.user, s.port, s.database)}, flags...)
}

// check returns the report, which must hold the texts.
func (s *site) check(code int, flags []string, texts ...string) (r pgimport.Report) {
	s.t.Helper()
	out := s.expect(code, s.start(append(flags, "--check", "--json")...))
	must(s.t, json.Unmarshal([]byte(out.Stdout), &r))
	for _, text := range texts {
		if !strings.Contains(fmt.Sprint(r), text) {
			s.t.Errorf("want %q in %s", text, out)
		}
	}
	s.t.Logf("%q", r.Obstacles)
	return r
}

var fixStatement = regexp.MustCompile(`\b(?:CREATE|ALTER|GRANT|UPDATE) [^;]*?(?:;| on the source)`)

// applyFixes runs the printed statements on the source.
func (s *site) applyFixes(r pgimport.Report) {
	s.t.Helper()
	done := map[string]bool{}
	for _, o := range r.Obstacles {
		sql := strings.TrimSuffix(fixStatement.FindString(o.Fix), " on the source")
		if sql == "" {
			s.t.Fatalf("no statement in %+v", o)
		}
		if !done[sql] {
			s.source.admin(s.database, sql)
		}
		done[sql] = true
		if strings.HasPrefix(sql, "CREATE ROLE holdfast_import ") {
			s.source.admin("postgres", "ALTER ROLE holdfast_import PASSWORD '"+ownerPassword+"'")
			s.user = "holdfast_import"
		}
	}
}

func (s *site) begin(flags ...string) pgimport.Status {
	s.t.Helper()
	kept := s.Primary().Exec("postgres", "SELECT count(rolpassword) FROM pg_authid WHERE rolname = 'app'") == "1"
	s.expect(0, s.start(flags...))
	if kept { // from an earlier import
		s.Primary().Exec("postgres", "ALTER ROLE app PASSWORD '"+clustertest.AppPassword+"'")
	}
	status := s.await("the end of the copy", func(s pgimport.Status) bool { return s.Ready || s.Phase == pgimport.PhaseFailed })
	if !status.Ready || status.Restarted != "" {
		s.t.Fatalf("status is %+v", status)
	}
	return status
}

func (s *site) finish(flags ...string) {
	s.t.Helper()
	s.expect(0, append(cutover, flags...))
	if status := s.awaitPhase(pgimport.PhaseDone); len(status.CleanupSQL) > 0 {
		s.t.Errorf("left on the source: %q", status.CleanupSQL)
	}
}

func (s *site) onSource(statements ...string) string {
	s.t.Helper()
	return mustQuery(s.t, s.source.loginDSN("app", ownerPassword)+" dbname="+s.database, statements...)
}

// onTarget logs in as app.
func (s *site) onTarget(statements ...string) string {
	s.t.Helper()
	s.Primary().Exec("postgres", "ALTER ROLE app PASSWORD '"+clustertest.AppPassword+"'")
	return mustQuery(s.t, s.Primary().AppDSN()+" dbname="+s.database, statements...)
}

func (s *site) require(what, got, want string) {
	s.t.Helper()
	if got != want {
		s.t.Errorf("%s:\n%s\nwant:\n%s", what, got, want)
	}
}

// TestApplicationSeesNoChange begins as the application's role, and applies the printed fix.
func TestApplicationSeesNoChange(t *testing.T) { testApplicationSeesNoChange(t, 0) }

func TestApplicationSeesNoChangeInALaterMajor(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
	testApplicationSeesNoChange(t, 13)
}

func testApplicationSeesNoChange(t *testing.T, major int) {
	s := newSite(t, major, "DateStyle = 'SQL, DMY'")
	s.create("tenants", readFile(t, "testdata/tenants.sql"))
	const view = `SELECT concat_ws(E'\n', (SELECT count(*) FROM invoices), ARRAY(SELECT daily FROM daily ORDER BY day), ARRAY(SELECT sales FROM sales ORDER BY at DESC LIMIT 30),
		ARRAY(SELECT what FROM audit), ARRAY(SELECT id FROM carts),
		(SELECT (convalidated, obj_description(oid)) FROM pg_constraint WHERE conname = 'refunds_at_fkey'), (SELECT umoptions FROM pg_user_mappings),
		 current_setting('search_path'), has_foreign_data_wrapper_privilege('files', 'USAGE'),
		(SELECT proowner::regrole FROM pg_proc WHERE proname = 'gen_random_bytes'),
		ARRAY(SELECT (has_function_privilege(f, 'EXECUTE'), has_function_privilege('writer', f, 'EXECUTE'))
			FROM unnest('{gen_random_bytes(int), gen_salt(text), pg_ls_waldir(), pg_sleep_for(interval)}'::text[]) f),
		has_column_privilege('pg_buffercache', 'bufferid', 'SELECT'), has_table_privilege('pg_buffercache', 'SELECT'),
		ARRAY(SELECT evtenabled FROM pg_event_trigger UNION ALL SELECT tgenabled FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1),
		(SELECT (rolsuper, rolreplication, rolbypassrls, pg_has_role('pg_signal_backend', 'MEMBER')) FROM pg_roles WHERE rolname = current_user))`
	before := s.onSource(view)
	s.applyFixes(s.check(4, nil, "hides rows of shop.invoices", "may not replicate"))
	s.require("after the fix, the source shows", s.onSource(view), before)

	notes := strings.Join(s.begin().Notes, "\n")
	for _, text := range []string{"column list: shop.child", "belong to holdfast: event trigger always, event trigger ordinary, foreign-data wrapper files",
		"DateStyle=SQL, DMY"} {
		if !strings.Contains(notes, text) {
			t.Errorf("want %q in %s", text, notes)
		}
	}
	s.onSource("INSERT INTO sales VALUES ('2026-01-03 01:00')", "REFRESH MATERIALIZED VIEW daily", "INSERT INTO carts VALUES (1)", "SELECT lo_put(7, 0, 'new')")

	// A role that could not log in keeps the source open.
	s.source.admin("postgres", "ALTER ROLE writer SET session_preload_libraries = absent")
	s.expect(4, cutover, "role writer cannot log in", "absent", "not stopped")
	s.source.admin("postgres", "ALTER ROLE writer RESET session_preload_libraries")

	want := s.onSource(view)
	s.finish()
	s.require("the target shows", s.onTarget(view), want)
	s.require("the rest", s.Primary().Exec("tenants", `SELECT concat_ws(' ', (SELECT count(*) FROM pg_stats WHERE tablename = 'sales'), to_regrole('holdfast_import') IS NULL,
		ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper AND rolname !~ '^(holdfast|postgres)'), (SELECT count(*) FROM pg_db_role_setting s, pg_database d
		WHERE setrole = 'holdfast'::regrole AND setdatabase = d.oid AND datname = 'tenants'))`), "2 t {} 0")
}

// TestFixes applies the fix of each obstacle. The import must then succeed, and the application
// must see what it saw before, on both sides.
func TestFixes(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.source.admin("postgres", "CREATE ROLE holdfast_import LOGIN PASSWORD '"+ownerPassword+"'", "CREATE ROLE other")
	s.user = "holdfast_import"
	s.Primary().Exec("postgres", "CREATE ROLE app LOGIN")
	const lookup = `SET ROLE app; CREATE TABLE rates AS SELECT 2 AS rate; ALTER TABLE rates ADD PRIMARY KEY (rate);
		CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2 * $1';
		CREATE FUNCTION price(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN twice($1); END';
		CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1);`
	const counter = `SET ROLE app; CREATE TABLE t (n int PRIMARY KEY);
		CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n = NEW.n + 100; RETURN NEW; END';
		CREATE TRIGGER bump BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION bump();`
	for _, c := range []struct{ name, sql, problem, view string }{
		{"rights", `CREATE TABLE t AS SELECT 1 AS n; ALTER TABLE t OWNER TO other, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; GRANT SELECT ON t TO app;
			SET ROLE other; SELECT lo_create(7)`, "does not own the database", "SELECT concat(count(*), has_table_privilege('t', 'INSERT')) FROM t"},
		{"always", counter + "ALTER TABLE t ENABLE ALWAYS TRIGGER bump", "enabled for replicas", "BEGIN; INSERT INTO t VALUES (1) RETURNING n"},
		{"replica", counter + "ALTER TABLE t ENABLE REPLICA TRIGGER bump", "enabled for replicas", "BEGIN; INSERT INTO t VALUES (1) RETURNING n"},
		{"in_index", lookup + "CREATE INDEX ON t (price(n))", "twice(integer) does not exist", "SELECT price(n) FROM t"},
		{"in_check", lookup + "ALTER TABLE t ADD CHECK (price(n) > 0)", "twice(integer) does not exist", "SELECT price(n) FROM t"},
		{"in_column", lookup + "ALTER TABLE t ADD p int GENERATED ALWAYS AS (price(n)) STORED", "twice(integer) does not exist", "SELECT p FROM t"},
		{"in_view", lookup + "CREATE MATERIALIZED VIEW v AS SELECT price(n) FROM t", "", "SELECT price FROM v"},
		{"by_name", `SET ROLE app; CREATE FUNCTION here() RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT current_database() = ''by_name''';
			CREATE TABLE t (n int PRIMARY KEY CHECK (public.here())); INSERT INTO t VALUES (1)`, "", "SELECT n FROM t"},
		{"remote", `CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw; CREATE FOREIGN TABLE f (n int) SERVER files OPTIONS (program 'echo 7');
			GRANT SELECT ON f TO app; SET ROLE app; CREATE MATERIALIZED VIEW v AS TABLE f; CREATE MATERIALIZED VIEW w AS TABLE v`, "", "TABLE w"},
		{"known_role", "ALTER ROLE app SET TimeZone = 'Asia/Tokyo'", "", "SHOW TimeZone"},
		{"revoked", "REVOKE EXECUTE ON FUNCTION pg_logical_emit_message(bool, text, text) FROM PUBLIC", "may not call", "SELECT 1"},
		{"plugin", "ALTER ROLE writer IN DATABASE plugin SET local_preload_libraries = absent", "role writer cannot log in", "SELECT 1"},
	} {
		s.create(c.name, c.sql)
		want := s.onSource(c.view)
		if c.problem != "" {
			s.applyFixes(s.check(4, nil, c.problem))
		}
		s.begin()
		s.require(c.name+" on the source", s.onSource(c.view), want)
		s.finish()
		s.require(c.name+" on the target", s.onTarget(c.view), want)
	}
}

// TestRehearsalRefuses has faults that only the user can decide about, in a small database and in
// one of which the rehearsal takes a sample.
func TestRehearsalRefuses(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	catalog := func() string {
		return s.source.footprint() + s.Primary().Exec("postgres", "SELECT concat(ARRAY(SELECT datname FROM pg_database ORDER BY 1), "+rolesSQL+")")
	}
	s.create("faults", `CREATE EXTENSION citext; SET ROLE app; CREATE TABLE p (name citext PRIMARY KEY); CREATE TABLE c (id int PRIMARY KEY, name citext REFERENCES p);
		INSERT INTO p VALUES ('Ann'); INSERT INTO c VALUES (1, 'ANN'), (2, NULL); COMMENT ON CONSTRAINT c_name_fkey ON c IS 'x';
		CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
		CREATE FUNCTION unqualified(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN one(); END'`)
	for _, size := range []string{"small", "large"} {
		if size == "large" {
			s.onSource("CREATE TABLE ballast (n int PRIMARY KEY, pad text) WITH (fillfactor = 10)", "INSERT INTO ballast SELECT n, repeat('x', 500) FROM generate_series(1, 40000) n")
			s.check(0, nil, "only the first rows")
		}
		for _, c := range []struct{ fault, undo, problem string }{
			{"SET session_replication_role = replica; INSERT INTO c VALUES (3, 'nobody')", "DELETE FROM c WHERE id = 3", "nobody"},
			{"CREATE INDEX i ON c (unqualified(id))", "DROP INDEX i", `ALTER FUNCTION "public"."unqualified"(integer) SET search_path`},
			{"ALTER TABLE c ADD CONSTRAINT small CHECK (id < 2) NOT VALID; UPDATE pg_constraint SET convalidated = true WHERE conname = 'small'",
				"ALTER TABLE c DROP CONSTRAINT small", "violates check constraint"},
			{"ALTER ROLE writer SET session_preload_libraries = absent", "ALTER ROLE writer RESET session_preload_libraries", "library absent is missing"},
			{"INSERT INTO pg_db_role_setting SELECT oid, 0, '{lc_time=xx_XX}' FROM pg_database WHERE datname = 'faults'", "ALTER DATABASE faults RESET ALL", "xx_XX"},
		} {
			s.source.admin("faults", c.fault)
			before := catalog()
			s.expect(4, s.start(), c.problem)
			s.require(size+": after a refusal, the servers have", catalog(), before)
			s.source.admin("faults", c.undo)
		}
	}
	s.begin()
	s.finish()
}
