package importdb_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestBeyondTheDump has what pg_dump leaves out, and what the target computes itself. The
// application must see the same on both sides, after the printed fixes.
func TestBeyondTheDump(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
	s := newSite(t, 14, "app.tenant = '7'", "app.key = 'hush'", "app.unnamed = 'x'", "pg_trgm.similarity_threshold = 0.1", "shared_preload_libraries = pg_stat_statements")
	s.createImportRole()
	s.source.admin("postgres", "ALTER ROLE ALL SET app.region = 'eu'", "ALTER ROLE ALL SET work_mem = '7MB'", "ALTER ROLE ALL SET app.rank = 'all'", "ALTER ROLE app CREATEROLE")

	s.create("beyond", readFile(t, "testdata/beyond.sql"))
	s.onSource("REFRESH MATERIALIZED VIEW mine", "SET app.tenant = 8; REFRESH MATERIALIZED VIEW by_session; RESET app.tenant")
	const view = `SELECT concat_ws(' ', current_setting('app.region'), current_setting('work_mem'), current_setting('app.rank'), key(), ARRAY(SELECT id FROM tenants),
		show_limit(), (SELECT count(*) FROM docs WHERE words @@ to_tsquery('english', 'hôtel')), ts_lexize('intdict', '123456789'), nvl(NULL, 2),
		has_table_privilege('information_schema.tables', 'SELECT'), ARRAY(TABLE mine))`
	const want = "eu 7MB database hush {1} 0.1 1 {123} 2 f {1}"
	s.require("the source shows", s.onSource(view), want)
	s.applyFixes(s.check(4, nil, "pg_catalog.nvl(integer,integer) is in a system schema"))
	s.applyFixes(s.check(4, nil, "generated column gross of public.invoices"))
	notes := strings.Join(s.begin().Notes, "\n")
	for _, text := range []string{"app.key", "app.region", "before the cutover: public.unaccent(", "configuration files are unreadable", "avoids that: public.loose.", "cutover: public.by_session (1, was 2).",
		"late on public.debts, positive on public.amount."} {
		if !strings.Contains(notes, text) || strings.Contains(notes, "hush") {
			t.Errorf("want %q and no secret in %s", text, notes)
		}
	}
	s.source.admin("beyond", "CREATE FUNCTION pg_catalog.late() RETURNS int LANGUAGE sql AS 'SELECT 1'")
	s.expect(4, append(cutover, "--accept-loss", "builtin-changes"), "pg_catalog.late()")
	s.source.admin("beyond", "DROP FUNCTION late")
	s.expect(4, cutover, "public.unaccent(", "add --accept-loss builtin-changes")
	s.finish("--accept-loss", "builtin-changes")
	s.require("the target shows", s.onTarget(view), want)
	s.Primary().Exec("postgres", strings.Join(regexp.MustCompile(`GRANT [^;]*;`).FindAllString(notes, -1), " "))
	s.onTarget("ALTER ROLE writer CONNECTION LIMIT 3")
	s.onTarget("ALTER TEXT SEARCH DICTIONARY intdict (maxlen = 4)")

	s.database = "bytes"
	s.source.admin("postgres", "CREATE DATABASE bytes OWNER app ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
	s.source.admin("bytes", `SET ROLE app; DO $$BEGIN EXECUTE E'CREATE TABLE "caf\xe9" (id int PRIMARY KEY)'; END$$`)
	s.check(4, nil, `table public."caf?"`, "rename each")

	s.create("large", `SET ROLE app; CREATE FUNCTION tax(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + 1';
		CREATE UNLOGGED TABLE ballast (n int PRIMARY KEY, pad text, gross int GENERATED ALWAYS AS (tax(n)) STORED) WITH (fillfactor = 10);
		INSERT INTO ballast SELECT n, repeat('x', 500) FROM generate_series(40000, 1, -1) n; CREATE INDEX ON ballast (gross)`, "VACUUM ANALYZE")
	s.check(0, nil, "only the first rows")
	s.onSource("CREATE OR REPLACE FUNCTION tax(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + 2'")
	s.check(4, nil, "generated column gross of public.ballast")

	s.database = "latin"
	s.source.admin("postgres", "CREATE DATABASE latin OWNER app ENCODING 'LATIN1' TEMPLATE template0", "GRANT postgres TO holdfast_import")
	s.source.admin("latin", "SET client_encoding = UTF8", `CREATE SCHEMA "Größe" AUTHORIZATION app; ALTER ROLE app IN DATABASE latin SET search_path = "Größe";
		ALTER DATABASE latin SET app.greeting = 'grüß'; ALTER ROLE app SET app.drink = 'café'`)
	s.expect(0, s.start("--offline"))
	s.await("the passwords to block", func(s pgimport.Status) bool { // only now can the import see that these roles have one
		return strings.Contains(strings.Join(s.Blockers, ""), `\password writer`)
	})
	for _, role := range []string{"app", "owner", "writer"} {
		s.Primary().Exec("postgres", "ALTER ROLE "+role+" PASSWORD '"+ownerPassword+"'")
	}
	s.awaitReady()
	s.finish()
	s.require("in LATIN1", s.onTarget("SET client_encoding = UTF8",
		"SELECT concat_ws(' ', current_schema, current_setting('app.greeting'), current_setting('app.drink'), current_setting('app.unnamed'))"), "Größe grüß café x")
}

// TestPublicSchema needs version 15, from which a dump has the schema's privileges without the schema.
// Its source also has ICU.
func TestPublicSchema(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
	s := newSite(t, 15)
	s.createImportRole()
	const icuSQL = `SELECT pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'en-x-icu'`
	const rightsSQL = "SELECT ARRAY(SELECT unnest(nspacl)::text ORDER BY 1) FROM pg_namespace WHERE nspname = 'public'"
	for database, change := range map[string]string{
		"wider":    "GRANT CREATE ON SCHEMA public TO PUBLIC",
		"narrower": "REVOKE ALL ON SCHEMA public FROM PUBLIC; GRANT ALL ON SCHEMA public TO app",
	} {
		s.create(database, change, `SET ROLE app; CREATE TABLE t (s text PRIMARY KEY); CREATE VIEW v AS SELECT s < 'a' COLLATE "en-x-icu" FROM t`)
		want, from := s.onSource(rightsSQL), s.onSource(icuSQL)
		notes := strings.Join(s.begin().Notes, "\n")
		s.finish()
		to := s.onTarget(icuSQL)
		t.Logf("ICU %s to %s", from, to)
		if strings.Contains(notes, `"en-x-icu" (ICU `+from+" to "+to+")") != (from != to) {
			t.Errorf("the notes are wrong about ICU: %s", notes)
		}
		if strings.Contains(notes, "other privileges") {
			t.Errorf("the notes report rights that were kept: %s", notes)
		}
		s.require("the rights on schema public", s.onTarget(rightsSQL), want)
	}
}

func TestNamesThatTheNewVersionTakes(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Setenv("HOLDFAST_PG_BINDIR", testenv.PostgresMajor(t, 18))
	s := newSite(t, 15)
	s.createImportRole()
	s.create("clash", `CREATE EXTENSION citext; SET ROLE app; CREATE TABLE jobs (id int PRIMARY KEY, system_user text);
		CREATE FUNCTION array_sort(anyarray) RETURNS anyarray LANGUAGE sql AS 'SELECT $1'; CREATE FUNCTION lower(int) RETURNS int LANGUAGE sql AS 'SELECT 4'`)
	notes := strings.Join(s.begin().Notes, "\n")
	if !strings.Contains(notes, "of these: function public.array_sort(anyarray).") || !strings.Contains(notes, "of these: column public.jobs.system_user.") || strings.Contains(notes, "other argument types") {
		t.Errorf("the notes are: %s", notes)
	}
}

func TestOmissionsRefuseTheCutover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	const alter = "ALTER FUNCTION public.unaccent(text) IMMUTABLE"
	s.create("omitted", oneTable, "CREATE EXTENSION unaccent; CREATE EXTENSION postgres_fdw", alter,
		"CREATE TABLE words AS SELECT 'mine' AS word; GRANT SELECT ON words TO app; ALTER EXTENSION unaccent ADD TABLE words",
		"CREATE SERVER remote FOREIGN DATA WRAPPER postgres_fdw; CREATE USER MAPPING FOR writer SERVER remote OPTIONS (user 'me')",
		"SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
	s.begin()
	s.expect(1, append(cutover, "--accept-loss", "all"), "no loss is named")
	s.expect(4, cutover, "public.unaccent(", "public.words", "writer on remote", "feed", "extension-rows,mapping-options,logical-slots", "were not stopped")
	s.Primary().Exec("omitted", alter, "ALTER USER MAPPING FOR writer SERVER remote OPTIONS (user 'me')")
	s.expect(4, append(cutover, "--accept-loss", "extension-rows"), "add --accept-loss logical-slots")
	s.finish("--accept-loss", "extension-rows,logical-slots")
}
