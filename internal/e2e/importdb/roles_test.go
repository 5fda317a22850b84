package importdb_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// applyHere runs the printed statements in the cluster.
func (s *site) applyHere(r pgimport.Report) {
	for _, o := range r.Obstacles {
		sql, _, _ := strings.Cut(o.Fix, " in this cluster")
		s.Primary().Exec("postgres", sql)
	}
}

// TestExistingRoles imports into a cluster whose roles have the source's names, and other rights.
func TestExistingRoles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	here := func(sql string) string { return s.Primary().Exec("postgres", sql) }
	here(`CREATE ROLE app LOGIN CREATEDB; CREATE ROLE admins; CREATE ROLE report; CREATE ROLE payroll; CREATE ROLE bob IN ROLE payroll; CREATE ROLE eve IN ROLE payroll;
		ALTER ROLE app SET search_path = one, public; ALTER ROLE app SET TimeZone = 'Asia/Tokyo'; ALTER ROLE app SET work_mem = '5MB'`)
	s.create("blog", oneTable, "RESET ROLE", `CREATE ROLE admins; CREATE ROLE fresh IN ROLE admins; CREATE ROLE report IN ROLE admins, fresh; CREATE ROLE payroll; CREATE ROLE bob`)
	s.applyHere(s.check(4, nil, "report exists in this cluster without the membership in admins", `REVOKE "payroll" FROM "bob"`, `REVOKE "payroll" FROM "eve"`))

	const memberships = "SELECT ARRAY(SELECT member::regrole || ' in ' || roleid::regrole FROM pg_auth_members ORDER BY 1)"
	before := here(memberships)
	s.begin()
	here("GRANT CONNECT ON DATABASE postgres TO fresh")
	s.expect(0, abort, "without a login or memberships: fresh.")
	s.require("after an abort", here(memberships), before)
	here("DROP OWNED BY fresh; DROP ROLE fresh")

	notes := strings.Join(s.begin().Notes, "\n")
	for _, text := range []string{"app (CREATEDB)", "other databases too: fresh in admins", "until an abort: report in fresh", "search_path of app", "too: work_mem=5MB of app"} {
		if !strings.Contains(notes, text) {
			t.Errorf("want %q in %s", text, notes)
		}
	}
	s.source.admin("postgres", "GRANT pg_monitor TO bob", "REVOKE fresh FROM report")
	s.expect(4, cutover, `GRANT "pg_monitor" TO "bob"`)
	s.source.admin("postgres", "REVOKE pg_monitor FROM bob")
	const view = `SELECT concat_ws(' ', current_setting('search_path'), timestamptz '2026-01-01 00:00Z', pg_has_role('bob', 'payroll', 'MEMBER'),
		pg_has_role('bob', 'pg_monitor', 'MEMBER'), pg_has_role('report', 'fresh', 'MEMBER'), pg_has_role('report', 'admins', 'MEMBER'))`
	want := s.onSource(view)
	s.finish()
	s.require("the target shows", s.onTarget(view), want)
	s.database = "postgres"
	s.require("in another database", s.onTarget("SHOW search_path"), "one, public")
}

// TestImportedDatabaseIsAnApplications imports for an owner that the cluster has created, and for a new one.
func TestImportedDatabaseIsAnApplications(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	here := func(sql string) string { return s.Primary().Exec(s.database, sql) }
	s.Primary().Exec("template1", "CREATE EXTENSION pg_buffercache SCHEMA public; CREATE EXTENSION pgrowlocks SCHEMA public")
	s.Primary().MustRun("database", "create", "other")
	s.source.admin("postgres", `CREATE ROLE "it's" LOGIN PASSWORD 'test-only'; CREATE ROLE anon`)
	const rights = `SELECT string_agg(concat(r, ' ', has_database_privilege(r, current_database(), 'CONNECT'), has_database_privilege(r, current_database(), 'TEMP'),
		has_database_privilege(r, current_database(), 'CREATE')), ', ') FROM unnest('{public,other,app,it''s,anon}'::text[]) r`
	for _, database := range []string{"first", "second"} {
		s.create(database, oneTable, "GRANT CREATE ON DATABASE "+database+" TO anon",
			"CREATE FUNCTION public.pgrowlocks(text) RETURNS int LANGUAGE sql AS 'SELECT 1'")
		s.begin()
		s.finish()
		s.require("the privileges", here(rights), "public fff, other fff, app ttt, it's ttf, anon ftt")
		s.onTarget("CREATE EXTENSION IF NOT EXISTS pg_buffercache")
		s.expect(0, []string{"status"}, "cannot create the extension pgrowlocks")
		s.require("the owner's settings", here("SELECT rolconfig FROM pg_roles WHERE rolname = 'app'"), "{holdfast.role=owner}")
	}
}

// TestOwnersAndGrantors has rights that come from owning the database, and grants that others than
// the owner must be able to revoke.
func TestOwnersAndGrantors(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
	for name, major := range map[string]int{"15": 15, "18": 0} {
		t.Run(name, func(t *testing.T) { testOwnersAndGrantors(t, major) })
	}
}

func testOwnersAndGrantors(t *testing.T, major int) {
	s := newSite(t, major)
	s.createImportRole()
	s.create("rights", `REVOKE ALL ON SCHEMA public FROM PUBLIC; CREATE ROLE o ROLE holdfast_import; CREATE EXTENSION pgcrypto;
		CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2); ALTER TABLE t OWNER TO o, ENABLE ROW LEVEL SECURITY;
		CREATE POLICY p ON t TO pg_database_owner USING (true); GRANT SELECT ON t TO app;
		CREATE ROLE ro; CREATE ROLE lead; CREATE ROLE intern; GRANT ro TO lead WITH ADMIN OPTION; GRANT CREATE ON DATABASE rights TO lead WITH GRANT OPTION;
		GRANT EXECUTE ON FUNCTION pg_ls_waldir TO lead WITH GRANT OPTION;
		SET ROLE app; CREATE MATERIALIZED VIEW m AS SELECT count(*) FROM t; SELECT lo_create(7); GRANT SELECT ON LARGE OBJECT 7 TO lead WITH GRANT OPTION;
		SET ROLE lead; GRANT ro TO intern; GRANT CREATE ON DATABASE rights TO intern; GRANT SELECT ON LARGE OBJECT 7 TO intern; GRANT EXECUTE ON FUNCTION pg_ls_waldir TO intern`)
	if major == 0 {
		s.source.admin("postgres", `CREATE ROLE master CREATEROLE; SET ROLE master; SET createrole_self_grant = 'set, inherit'; CREATE ROLE svc; GRANT svc TO intern WITH INHERIT false`)
	}
	s.begin()
	s.expect(0, abort)
	s.require("roles after an abort", s.Primary().Exec("postgres", "SELECT count(*) FROM pg_roles WHERE rolname IN ('lead', 'master', 'app')"), "0")
	s.begin()
	const late = "SET ROLE app; CREATE TABLE late (id int PRIMARY KEY)"
	s.source.admin("rights", late, "RESET ROLE; REVOKE EXECUTE ON FUNCTION gen_salt(text) FROM PUBLIC; REVOKE TEMP ON DATABASE rights FROM PUBLIC")
	s.Primary().Exec("rights", late)
	s.finish()
	s.require("the application sees", s.onTarget(`SELECT concat(count, has_function_privilege('gen_salt(text)', 'EXECUTE'),
		has_database_privilege('ro', 'rights', 'TEMP')) FROM m`), "2ff")
	const rights = `SELECT concat(pg_has_role('intern', 'ro', 'MEMBER'), has_database_privilege('intern', 'rights', 'CREATE'), lomacl::text LIKE '%intern%',
		has_function_privilege('intern', 'pg_ls_waldir()', 'EXECUTE')) FROM pg_largeobject_metadata`
	s.require("before the revokes", s.Primary().Exec("rights", rights), "tttt")
	s.Primary().Exec("rights", "SET ROLE lead; REVOKE ro FROM intern; REVOKE CREATE ON DATABASE rights FROM intern; REVOKE SELECT ON LARGE OBJECT 7 FROM intern"+
		"; REVOKE EXECUTE ON FUNCTION pg_ls_waldir FROM intern")
	s.require("after them", s.Primary().Exec("rights", rights), "ffff")
	if major == 0 {
		const svc = `SELECT ARRAY(SELECT (member::regrole, grantor = 10, admin_option, inherit_option, set_option)::text FROM pg_auth_members WHERE roleid = 'svc'::regrole ORDER BY 1)`
		s.require("the grants of svc", s.Primary().Exec("rights", svc), s.source.admin("postgres", svc))
	}
}

// TestApplicationKeepsWorking follows the manual into a cluster that has its own role app, as
// `cluster deploy` leaves it. The application has tables without a primary key, and extensions.
func TestApplicationKeepsWorking(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	here := func(sql string) string { return s.Primary().Exec("postgres", sql) }
	here("CREATE ROLE app LOGIN PASSWORD 'from deploy' VALID UNTIL '2020-01-01'")
	s.create("blog", `SET ROLE app; CREATE EXTENSION citext; CREATE EXTENSION "uuid-ossp"; CREATE EXTENSION hstore;
		CREATE TABLE fits (a int NOT NULL, b int NOT NULL, c int, UNIQUE (a, b), CONSTRAINT "By a" UNIQUE (a) INCLUDE (c));
		CREATE TABLE nothing (a int PRIMARY KEY); ALTER TABLE nothing REPLICA IDENTITY NOTHING;
		CREATE TABLE slow (a int NOT NULL UNIQUE); ALTER TABLE slow REPLICA IDENTITY FULL;
		CREATE TABLE unfit (a int NOT NULL UNIQUE DEFERRABLE, b int UNIQUE, UNIQUE (a, b));
		CREATE UNIQUE INDEX ON unfit (a) WHERE a > 0; CREATE UNIQUE INDEX ON unfit ((a + 1));
		CREATE TABLE parts (a int NOT NULL UNIQUE) PARTITION BY RANGE (a); CREATE TABLE part PARTITION OF parts DEFAULT;
		INSERT INTO fits SELECT n, n FROM generate_series(1, 400000) n`)
	out := s.expect(4, s.start("--check"), `"fits" REPLICA IDENTITY USING INDEX "By a";`, `USING INDEX "nothing_pkey";`, `USING INDEX "part_a_key";`,
		`"unfit" REPLICA IDENTITY FULL;`, `before you start: ALTER TABLE "public"."slow" REPLICA IDENTITY USING INDEX`, "after the start: app")
	s.onSource(out.Stdout[strings.Index(out.Stdout, "SET lock_timeout"):])
	s.applyHere(s.check(4, nil, "app has expired"))

	s.expect(0, s.start())
	s.await("the password to block", func(s pgimport.Status) bool {
		return !s.Ready && strings.Contains(strings.Join(s.Blockers, ""), `\password app`)
	})
	s.expect(4, cutover, "role app existed in this cluster")
	here("ALTER ROLE app PASSWORD '" + ownerPassword + "'")
	s.awaitReady()
	s.onSource("UPDATE fits SET c = 1 WHERE a > 395000")
	began := time.Now()
	s.Eventually("the updates", func() error {
		if n := s.Primary().Exec("blog", "SELECT count(c) FROM public.fits"); n != "5000" {
			return errors.New(n + " have arrived")
		}
		return nil
	})
	t.Logf("5,000 updates arrived in %s", time.Since(began))
	s.finish()

	const owners = "SELECT ARRAY(SELECT extname || ' ' || extowner::regrole FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY 1)"
	got := mustQuery(t, s.Primary().AppDSN()+" dbname=blog password='"+ownerPassword+"'", `ALTER EXTENSION citext UPDATE; ALTER EXTENSION "uuid-ossp" UPDATE`, "DROP EXTENSION hstore", owners)
	s.require("the extensions", got, `{"citext app","uuid-ossp app"}`)
	s.require("their owners in pg_shdepend", here("SELECT string_agg(refobjid::regrole::text, ' ') FROM pg_shdepend WHERE classid = 'pg_extension'::regclass"), "app app")
}

// TestReplacesANewDatabase imports over one that has only the extensions that every new database gets.
func TestReplacesANewDatabase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	s.Primary().Exec("template1", "CREATE EXTENSION pg_buffercache SCHEMA public")
	s.Primary().MustRun("database", "create", "blog")
	s.create("blog", oneTable)
	s.Primary().Exec("blog", "CREATE EXTENSION pgrowlocks SCHEMA public")
	s.check(4, nil, "that is not empty")
	s.Primary().Exec("blog", "DROP EXTENSION pgrowlocks")
	s.check(0, nil, "The empty database blog of this cluster is replaced")
}
