package history

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestSlowdownsAreExplainedByTheirWork(t *testing.T) {
	s := pgtest.Start(t, "shared_preload_libraries=pg_stat_statements", "autovacuum=off")
	s.Exec(postgres.CreateStatementsSQL, "CREATE TABLE t AS SELECT n AS id, n AS k, 1 AS v FROM generate_series(1, 20000) n",
		"ALTER TABLE t ADD PRIMARY KEY (id)", "CREATE INDEX by_k ON t (k)", "ANALYZE t", "CREATE TABLE orders (n int)", "CREATE TABLE audit (n int)",
		"CREATE TABLE parent AS SELECT generate_series(1, 9) AS id", "ALTER TABLE parent ADD PRIMARY KEY (id)", "CREATE TABLE child AS SELECT 9 AS id FROM t",
		"CREATE TABLE few AS SELECT 1 AS n", "CREATE TABLE sorted AS SELECT md5(id::text) AS s FROM t", "VACUUM",
		"CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit SELECT generate_series(1, 50); RETURN NEW; END'")
	type slowdown struct{ statement, change, want string }
	cases := []slowdown{
		{"SELECT n FROM few", "INSERT INTO few SELECT id FROM t", "20001 rows a call, against 1."},
		{"INSERT INTO orders VALUES (1)", "CREATE TRIGGER audit AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION audit()", "a new trigger, a new index"},
		{"SELECT v FROM t WHERE k = 5", "DROP INDEX by_k", "a worse plan"},
		{"DELETE FROM parent WHERE id = (SELECT min(id) FROM parent)", "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES parent", "a foreign key without an index"},
		{"SELECT count(DISTINCT s) FROM sorted", "ALTER DATABASE postgres SET work_mem = '64kB'", "temporary files"},
		{"SELECT v + 1 FROM t WHERE id = 5", "ALTER DATABASE postgres SET jit_above_cost = 0", "JIT"},
	}
	recorder := &diagnose.Recorder{Length: time.Second, Serving: func() bool { return true }, Overloaded: func() bool { return false },
		Connect: func(ctx context.Context, database string) (*pgx.Conn, error) {
			return pgx.Connect(ctx, s.DSN()+" application_name=holdfast options=-cpg_stat_statements.track=none dbname="+cmp.Or(database, "postgres"))
		}}
	defer recorder.Close()
	client, err := pgx.Connect(t.Context(), s.DSN())
	check(t, err)
	defer func() { _ = client.Close(t.Context()) }()
	next := func() diagnose.Window {
		check(t, client.Ping(t.Context())) // the totals of an idle server are not read
		w, err := recorder.Next(t.Context())
		check(t, err)
		return w
	}
	// run returns the work of one call of each case.
	run := func() []work {
		for _, c := range cases {
			s.Exec(c.statement)
		}
		found, all := 0, make([]work, len(cases))
		for deadline := time.Now().Add(2 * time.Minute); found < len(cases); {
			if time.Now().After(deadline) {
				t.Fatalf("the totals have only %+v", all)
			}
			for _, u := range next().Statements {
				start, _, _ := strings.Cut(strings.ReplaceAll(u.Text, "(?)", "?"), "?")
				i := slices.IndexFunc(cases, func(c slowdown) bool { return strings.HasPrefix(c.statement, start) })
				if i >= 0 && u.Calls > 0 {
					all[i] = workOf(u)
					found++
				}
			}
		}
		return all
	}
	next()
	before := run()
	for _, c := range cases {
		s.Exec(c.change)
	}
	for i, now := range run() {
		cause, advice := explainSlowdown(before[i], now)
		if !strings.Contains(cause+" "+advice, cases[i].want) {
			t.Errorf("after %s, the work went from %+v to %+v: %s %s", cases[i].change, before[i], now, cause, advice)
		}
	}
}
