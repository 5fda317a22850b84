package undumped

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	stockSQL   = `CREATE EXTENSION unaccent SCHEMA public; CREATE EXTENSION dict_int SCHEMA public; CREATE EXTENSION citext SCHEMA pg_catalog`
	changesSQL = `ALTER TEXT SEARCH CONFIGURATION english ALTER MAPPING FOR word WITH public.unaccent, english_stem;
		ALTER TEXT SEARCH CONFIGURATION german DROP MAPPING FOR email;
		ALTER TEXT SEARCH DICTIONARY public.intdict (maxlen = 3); ALTER TEXT SEARCH DICTIONARY french_stem (stopwords);
		CREATE FUNCTION pg_catalog.nvl(int) RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE TABLE information_schema.mine (n serial PRIMARY KEY);
		ALTER FUNCTION textlike LEAKPROOF; ALTER FUNCTION public.unaccent(text) IMMUTABLE;
		REVOKE SELECT ON information_schema.tables FROM PUBLIC; GRANT SELECT (table_name) ON information_schema.tables TO pg_monitor`
)

func TestFind(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := pgtest.Start(t)
	connect := func(database string) *pgx.Conn {
		s.Exec("CREATE DATABASE " + database)
		cfg, err := pgx.ParseConfig(s.DSN())
		if err != nil {
			t.Fatal(err)
		}
		cfg.Database, cfg.RuntimeParams["search_path"] = database, "pg_catalog"
		c, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close(t.Context()) })
		return c
	}
	findAfter := func(c *pgx.Conn, sql string) []Change {
		t.Helper()
		if _, err := c.Exec(t.Context(), sql); err != nil {
			t.Fatal(sql, err)
		}
		changes, err := Find(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		return changes
	}
	source, target := connect("source"), connect("target")
	if found := append(findAfter(source, stockSQL), findAfter(target, stockSQL)...); len(found) > 0 {
		t.Fatalf("an unchanged database has %v", found)
	}
	var names []string
	var repeatable, repeated []Change
	for _, change := range findAfter(source, changesSQL) {
		names = append(names, change.String())
		if change.SQL != "" {
			repeatable, repeated = append(repeatable, change), findAfter(target, change.SQL)
		}
	}
	if want := []string{
		"the changes to function pg_catalog.textlike(pg_catalog.text,pg_catalog.text)", "the changes to function public.unaccent(pg_catalog.text)",
		"function pg_catalog.nvl(integer)", "table information_schema.mine",
		"the privileges on view information_schema.tables",
		"the changes to text search configuration pg_catalog.english", "the changes to text search configuration pg_catalog.german",
		"the changes to text search dictionary pg_catalog.french_stem", "the changes to text search dictionary public.intdict",
	}; !slices.Equal(names, want) {
		t.Errorf("found %q, want %q", names, want)
	}
	if !slices.Equal(repeated, repeatable) {
		t.Errorf("the statements led to %#v, want %#v", repeated, repeatable)
	}
}
