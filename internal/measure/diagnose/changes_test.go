package diagnose

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestChanges(t *testing.T) {
	t.Parallel()
	s := pgtest.Start(t, "fsync=off", "autovacuum=off")
	s.Exec("CREATE ROLE app", "CREATE TABLE t (a int PRIMARY KEY, b text)", "CREATE INDEX by_b ON t (b, a)", "CREATE VIEW v AS SELECT a FROM t",
		"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
	conn, err := pgx.Connect(t.Context(), s.DSN())
	check(t, err)
	session := &session{conn: conn, deadline: time.Minute}
	defer session.close()
	var known schemas
	read := func() string {
		known.next, known.loaded = time.Time{}, time.Time{}
		var texts []string
		for _, c := range append(known.settingChanges(t.Context(), session), known.changes(t.Context(), session, "postgres")...) {
			texts = append(texts, c.Text)
		}
		return strings.Join(texts, "; ")
	}
	read()
	for _, c := range [][2]string{
		{"INSERT INTO t VALUES (1); CREATE TEMP TABLE scratch (); ALTER ROLE app SET app.key = '" + secret + "'; ALTER ROLE app SET search_path = x", ""},
		{"DROP INDEX by_b", "the index by_b on public.t (b, a) was dropped or became invalid"},
		{"CREATE INDEX part ON t (a) WHERE b = '" + secret + "'", "the index part on public.t was added"},
		{"CREATE TRIGGER audit AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()", "the trigger audit on public.t was added"},
		{"CREATE OR REPLACE VIEW v AS SELECT a FROM t WHERE a > 0", "the view public.v was replaced"},
		{"CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'", "the function f was replaced"},
		{"ALTER TABLE t RENAME b TO c", "the columns of public.t changed"},
		{"GRANT SELECT ON t TO app", "the privileges of public.t changed"},
		{"CREATE POLICY own ON t USING (true)", "the policy own on public.t was added"},
		{"ALTER ROLE app SET work_mem = '64kB'", "the setting work_mem of the role app became 64kB"},
		{"ALTER DATABASE postgres SET jit = off", "the setting jit of this database became off"},
		{"ALTER SYSTEM SET random_page_cost = 40", "the setting random_page_cost became 40"},
		{"ALTER SYSTEM RESET random_page_cost", "the setting random_page_cost was reset from 40"},
	} {
		s.Exec(c[0])
		if got := read(); got != c[1] {
			t.Errorf("%s: %q, want %q", c[0], got, c[1])
		}
	}
}
