package upgrade

import (
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// No index here names the collation or the Unicode tables that it depends on.
const (
	lettersSQL = `CREATE EXTENSION amcheck; CREATE TABLE letters (s text COLLATE "C");
		INSERT INTO letters SELECT chr(n) FROM generate_series(42944, 42975) n UNION ALL VALUES ('a'), ('z'), (chr(612)), ('İstanbul'), ('ΟΔΟΣ'), ('hôtel')`
	functionsSQL = `CREATE EXTENSION unaccent;
		CREATE FUNCTION fold(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower(unaccent($1) COLLATE "en-x-icu"); END';
		CREATE INDEX ON letters (fold(s)); CREATE INDEX ON letters (s) WHERE (s COLLATE "en-x-icu", 1) < ('a', 1);
		CREATE TABLE lists (s text) PARTITION BY LIST (fold(s)); CREATE TABLE list_a PARTITION OF lists FOR VALUES IN ('a'); INSERT INTO lists VALUES ('A');
		CREATE TABLE stored (s text, folded text GENERATED ALWAYS AS (lower(s COLLATE "en-x-icu")) STORED, CONSTRAINT late CHECK (s COLLATE "en-x-icu" > 'a'));
		CREATE FUNCTION total() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM letters'; CREATE VIEW v AS SELECT total(); CREATE MATERIALIZED VIEW m AS TABLE v`
	builtInSQL = `ALTER TEXT SEARCH CONFIGURATION english ALTER MAPPING FOR word WITH unaccent, english_stem;
		CREATE INDEX ON letters USING gin (to_tsvector('english', s));
		REVOKE SELECT ON information_schema.tables FROM PUBLIC; COMMENT ON SCHEMA public IS NULL;
		CREATE FUNCTION pg_catalog.nvl(int) RETURNS int LANGUAGE sql AS 'SELECT 1';
		CREATE ROLE manager CREATEROLE; CREATE ROLE managed; ALTER ROLE ALL SET shop.region = 'e,u'`
	foldingSQL = `CREATE EXTENSION pg_trgm; CREATE EXTENSION citext;
		CREATE INDEX ON letters USING gin (to_tsvector('simple', s)); CREATE INDEX ON letters USING gin (s gin_trgm_ops);
		CREATE TABLE names (s citext COLLATE "C"); INSERT INTO names TABLE letters; CREATE INDEX ON names (s)`
)

func TestSameResults(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{Nodes: []string{"a"}}, false)
	a := c.Primary()
	a.Exec(app, lettersSQL, functionsSQL, builtInSQL, "CREATE DATABASE icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US' LOCALE 'C.utf8'")
	a.Exec("icu", lettersSQL, foldingSQL)

	c.expect(a, 4, c.args("--yes"), "would drop function pg_catalog.nvl(integer)")
	a.Exec(app, "ALTER FUNCTION nvl SET SCHEMA public")
	a.Exec(app, `CREATE DATABASE "café" TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'`)
	c.expect(a, 4, c.args("--check"), "give it an ASCII name")
	a.Exec(app, `ALTER DATABASE "café" RENAME TO cafe`)
	const grant = "GRANT managed TO manager WITH ADMIN TRUE, INHERIT FALSE, SET FALSE"
	r := c.expect(a, 0, c.args("--yes"), grant, "public.stored.folded", "call public.fold(text), public.total()", "public.list_a", "late on public.stored")
	if strings.Contains(r.Stdout+r.Stderr, "no agent answers") || strings.Contains(r.Stdout, "GRANT holdfast") {
		t.Error("the output mentions the agent's restart, or its roles")
	}
	c.expectVersion(strconv.Itoa(newMajor))

	a.Exec(app, "ALTER FUNCTION fold SET search_path = public", checkIndexesSQL, "ALTER FUNCTION total SET search_path = public", "REFRESH MATERIALIZED VIEW m")
	a.Exec(app, grant+"; SET LOCAL ROLE manager; ALTER ROLE managed CONNECTION LIMIT 3")
	a.Exec("icu", checkIndexesSQL)
	for _, q := range []struct{ database, sql, want string }{
		{app, "SELECT current_setting('shop.region')", "e,u"},
		{app, "SELECT has_table_privilege('managed', 'information_schema.tables', 'SELECT')", "f"},
		{app, "SELECT obj_description('public'::regnamespace, 'pg_namespace') IS NULL", "t"},
		{app, "SELECT prosecdef FROM pg_proc WHERE proname = 'fold'", "f"},
		{app, "SELECT count(*) FROM letters WHERE to_tsvector('english', s) @@ to_tsquery('english', 'hotel')", "1"},
		{"icu", "SELECT count(*) FROM letters WHERE to_tsvector('simple', s) @@ to_tsquery('simple', 'İstanbul | ΟΔΟΣ')", "2"},
		{"icu", "SELECT count(*) FROM letters WHERE s ILIKE '%ΟΔΟΣ%'", "1"},
	} {
		if got := a.Exec(q.database, "SET enable_seqscan = off", q.sql); got != q.want {
			t.Errorf("%s: got %q, want %q", q.sql, got, q.want)
		}
	}
}
