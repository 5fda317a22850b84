package upgrade

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	// The grants of ring lead in a circle, and hr has no ADMIN option.
	grantorsSQL = `CREATE ROLE ro; CREATE ROLE "Lead"; CREATE ROLE deputy; CREATE ROLE intern NOINHERIT; CREATE ROLE hr CREATEROLE; CREATE ROLE temp1; CREATE ROLE ring;
		GRANT ro, ring TO "Lead" WITH ADMIN OPTION; SET LOCAL ROLE "Lead"; GRANT ro, ring TO deputy WITH ADMIN OPTION;
		SET LOCAL ROLE deputy; GRANT ro TO intern; REVOKE ring FROM "Lead"; GRANT ring TO "Lead" WITH ADMIN OPTION; SET LOCAL ROLE hr; GRANT ro TO temp1`
	ownedSQL = `CREATE ROLE maker; GRANT CREATE ON DATABASE app TO maker; GRANT CREATE ON SCHEMA public TO maker; SET LOCAL ROLE maker; CREATE EXTENSION ltree; CREATE EXTENSION citext`
	clashSQL = `CREATE TABLE jobs (system_user text); CREATE FUNCTION array_sort(anyarray) RETURNS anyarray LANGUAGE sql AS 'SELECT $1';
		CREATE FUNCTION random(float8, float8) RETURNS int LANGUAGE sql AS 'SELECT 4'; CREATE FUNCTION json_value(system_user text) RETURNS int LANGUAGE sql AS 'SELECT 4';
		CREATE COLLATION unicode FROM "C"; CREATE FUNCTION lower(int) RETURNS int LANGUAGE sql AS 'SELECT 4'; CREATE TABLE json_table (json_query int)`
)

// TestKeepsOrNames has what pg_upgrade alone changes without a word.
func TestKeepsOrNames(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{Nodes: []string{"a"}}, false)
	a := c.Primary()
	a.Exec(app, grantorsSQL, ownedSQL, clashSQL, "ALTER SYSTEM SET track_commit_timestamp = on", "CREATE UNLOGGED TABLE scratch AS SELECT 1 n",
		"SELECT pg_replication_origin_create('idle'), pg_replication_origin_create('etl'), pg_replication_origin_advance('etl', '7/5000')")
	a.Kill()
	a.Start()
	c.AwaitHealthy()
	a.Exec(app, "INSERT INTO scratch VALUES (2)", "SELECT pg_replication_origin_advance('etl', '7/6000')")

	c.expect(a, 0, c.args("--yes"), "discards commit timestamps", "their rows: app.public.scratch.",
		`GRANTED BY to revoke them: deputy in ro by "Lead", intern in ro by deputy.`,
		`only a superuser can revoke them: "Lead" in ring, deputy in ring, "Lead" in ro, temp1 in ro.`,
		"in database app, PostgreSQL 18 has new built-in objects with the names of these: collation public.unicode, function public.array_sort(anyarray).",
		"other argument types: function public.random(double precision,double precision).",
		`keywords with the names of these: an argument of function public."json_value"(text), column public.jobs."system_user", function public."json_value"(text).`)
	c.expectVersion("18")
	for _, q := range []struct{ sql, want string }{
		{"SELECT string_agg(concat(roname, ' ', remote_lsn), ',' ORDER BY roname) FROM pg_replication_origin LEFT JOIN pg_replication_origin_status ON local_id = roident", "etl 7/6000,idle "},
		{"SELECT string_agg(extname, ' ' ORDER BY extname) FROM pg_extension WHERE extowner = 'maker'::regrole", "citext ltree"},
		{"SET LOCAL ROLE maker; DROP EXTENSION ltree; SELECT count(*) FROM pg_shdepend WHERE classid = 'pg_extension'::regclass AND refobjid = 'maker'::regrole", "1"},
		{"SELECT concat(pg_has_role('intern', 'ro', 'MEMBER'), pg_has_role('intern', 'ro', 'USAGE'), pg_has_role('intern', 'ro', 'SET'))", "tft"},
		{"SET LOCAL ROLE deputy; REVOKE ro FROM intern; SELECT pg_has_role('intern', 'ro', 'MEMBER')", "f"},
		{`SET LOCAL ROLE "Lead"; REVOKE ro FROM deputy; SELECT pg_has_role('deputy', 'ro', 'MEMBER')`, "f"},
	} {
		if got := a.Exec(app, q.sql); got != q.want {
			t.Errorf("%s: got %q, want %q", q.sql, got, q.want)
		}
	}
}

func TestRollbackNamesUnloggedTables(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}, false)
	primary := c.Primary()
	primary.Exec(app, "CREATE UNLOGGED TABLE scratch AS SELECT 1 n")
	command := c.begin(c.Node("w"))
	c.await(steps[6].name, func() bool { return steps[6].reached(primary) })
	primary.Kill()
	const emptied = "which emptied these unlogged tables: app.public.scratch."
	c.expect(c.Node("w"), 0, []string{"upgrade", "--abort"}, "Rolled back", emptied)
	if command.Wait() == nil {
		t.Fatal("the command succeeded")
	}
	out := command.Stdout.(*strings.Builder).String()
	if !strings.Contains(out, "their rows: app.public.scratch.") || !strings.Contains(out, emptied) || strings.Contains(out, "all data") {
		t.Error("the confirmation and the outcome must name the table")
	}
	if got := c.Primary().Exec(app, "SELECT count(*) FROM scratch"); got != "0" {
		t.Errorf("the table has %s rows, although the command says that it is empty", got)
	}
}
