package explain

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const schema = `CREATE ROLE app LOGIN; CREATE ROLE other; CREATE SCHEMA app AUTHORIZATION app; CREATE TABLE secrets (v text);
SET ROLE app;
CREATE TABLE orders (id int PRIMARY KEY, "User's" int, email varchar(80), total numeric, made timestamptz, data jsonb);
INSERT INTO orders SELECT i, i % 500, i || '@example.com', i, now(), '{}' FROM generate_series(1, 5000) i;
CREATE TABLE parts (k int, v int) PARTITION BY LIST (k); CREATE TABLE parts1 PARTITION OF parts FOR VALUES IN (1);
CREATE FUNCTION run(sql text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN PERFORM app.inner_run(sql); RETURN 1; END $$;
CREATE FUNCTION inner_run(sql text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE sql; END $$;
ANALYZE orders`

type fixture struct {
	*pgtest.Server
	admin *pgx.Conn
}

func start(t *testing.T, bin string) fixture {
	s := pgtest.New(t, bin)
	s.InitFromTemplate()
	s.Start("fsync=off", "log_statement=all", "log_min_duration_statement=0")
	s.Exec(schema)
	return fixture{s, connect(t, s)}
}

func connect(t *testing.T, s *pgtest.Server) *pgx.Conn {
	cfg, err := pgx.ParseConfig(s.DSN())
	if err != nil {
		t.Fatal(err)
	}
	admin, err := pgsession.Open(t.Context(), pgsession.Superuser(13).For(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = admin.Close(t.Context()) })
	return admin
}

func (f fixture) plan(t *testing.T, role, text string) (Plan, error) {
	t.Helper()
	s, err := Open(t.Context(), f.admin, "postgres", role)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	return s.Plan(t.Context(), text)
}

func (f fixture) value(t *testing.T, sql string) (value string) {
	t.Helper()
	if err := f.admin.QueryRow(t.Context(), "SELECT ("+sql+")::text").Scan(&value); err != nil {
		t.Fatal(err)
	}
	return value
}

func TestPlans(t *testing.T) { testPlans(t, start(t, pgtest.BinDir(t))) }

func TestPlansOfOtherMajors(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, major := range []int{13, 18, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testPlans(t, start(t, testenv.PostgresMajor(t, major))) })
	}
}

func testPlans(t *testing.T, f fixture) {
	for text, want := range map[string][]Condition{
		`SELECT * FROM orders WHERE "User's" = $1 AND $2 < total`:                                {{"total", "", ">"}, {"User's", "", "="}},
		`/* c */ select 1 from orders o where lower(email) = 'a AND o.id = (' limit 5`:           {{"email", "lower", "="}},
		`UPDATE orders SET total = $1 + $2 WHERE email IN ($3, $4)`:                              {{"email", "", "= ANY"}},
		`DELETE FROM orders WHERE made < now() - interval $1`:                                    {{"made", "", "<"}},
		`SELECT extract($1 FROM made), concat($2, id) FROM orders WHERE data IS NULL`:            {{"data", "", "IS NULL"}},
		`PREPARE q (int) AS SELECT 1 FROM orders WHERE total = $1 OR data ->> $2 = email`:        {{Column: "total"}, {Column: "data"}, {Column: "email"}},
		`WITH n AS (SELECT generate_series($1, $2)) SELECT * FROM n, parts WHERE k = $3 LIMIT 1`: {{"k", "", "="}},
	} {
		plan, err := f.plan(t, "app", text)
		var got []Condition
		for _, n := range plan.Root.All() {
			got = append(got, n.Filter...)
		}
		if err != nil || !reflect.DeepEqual(got, want) || plan.Generic != strings.Contains(text, "$1") {
			t.Errorf("%s: conditions %v, generic %v, %v; want %v", text, got, plan.Generic, err, want)
		}
	}
	plan, err := f.plan(t, "app", `SELECT * FROM orders a JOIN orders b ON a.total = b.total WHERE a.id = $1 ORDER BY b.made DESC`)
	if text := fmt.Sprintf("%+v", plan); err != nil || !strings.Contains(text, "Index:orders_pkey") ||
		!strings.Contains(text, "Joins:[[{Alias:b Name:total} {Alias:a Name:total}]]") || !strings.Contains(text, "{Alias:b Name:made} Descending:true") {
		t.Errorf("a join: %s, %v", text, err)
	}
	if got := f.value(t, "SELECT count(*) FROM app.orders"); got != "5000" {
		t.Errorf("planning left %s rows", got)
	}
}

func TestPlanningCanDoNoHarm(t *testing.T) {
	f := start(t, pgtest.BinDir(t))
	for _, text := range []string{
		`SELECT 1; DROP TABLE orders`, `DROP TABLE orders`, `ANALYZE SELECT 1`, `SELECT * FROM orders WHERE id = 'hunter2'`, `SELECT * FROM orders WHERE email = 'hunter2`,
		`SELECT run('DELETE FROM orders')`, `SELECT run('RESET ROLE; SELECT FROM public.secrets')`, `SELECT run('SET ROLE other')`,
		`SELECT run('SET SESSION AUTHORIZATION ` + f.User + `')`, `SELECT run('SELECT pg_sleep(30)')`,
	} {
		if _, err := f.plan(t, "other", "SELECT 1"); err != nil { // its rights must not stay
			t.Fatal(err)
		}
		if _, err := f.plan(t, "app", text); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", text, err)
		}
	}
	for f.value(t, "SELECT count(*) FROM pg_stat_activity WHERE usename = '"+Role+"'") != "0" { // each reports its counters as it ends
		time.Sleep(10 * time.Millisecond)
	}
	if got := f.value(t, "SELECT sum(xact_rollback) FROM pg_stat_database"); got != "0" {
		t.Errorf("planning counts as %s failed transactions", got)
	}
	if _, err := f.plan(t, "app", `SELECT run('SELECT 1') FROM orders WHERE email = 'hunter2'`); err != nil {
		t.Error(err)
	}
	if got := f.value(t, "SELECT count(*) FROM app.orders"); got != "5000" || strings.Contains(f.Log(), "hunter2") {
		t.Errorf("%s rows are left, and the log is:\n%s", got, f.Log())
	}
}

func TestLogin(t *testing.T) {
	f := start(t, pgtest.BinDir(t))
	const lookup = "SELECT * FROM app.orders WHERE id = $1"
	if _, err := f.plan(t, f.User, "DELETE FROM app.orders"); err != nil {
		t.Errorf("a superuser's statement: %v", err)
	}
	if f.value(t, "pg_has_role('"+Role+"', '"+f.User+"', 'MEMBER')") != "false" {
		t.Error("the login became a member of a superuser")
	}
	f.Exec("ALTER ROLE app SET enable_indexscan = off", "ALTER ROLE app IN DATABASE postgres SET enable_bitmapscan = off")
	if plan, err := f.plan(t, "app", lookup); err != nil || plan.Root.Type != "Seq Scan" {
		t.Errorf("with the role's settings: %+v, %v", plan, err)
	}
	before := f.value(t, "pg_snapshot_xmax(pg_current_snapshot())")
	held, err := Open(t.Context(), f.admin, "postgres", "app")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), connect(t, f.Server), "postgres", "other"); !errors.Is(err, ErrBusy) {
		t.Errorf("a second session: %v", err)
	}
	held.Close()
	if after := f.value(t, "pg_snapshot_xmax(pg_current_snapshot())"); after != before {
		t.Errorf("a repeated login wrote: the next transaction went from %s to %s", before, after)
	}
	f.Exec("DROP OWNED BY app; DROP ROLE app") // a membership is no obstacle

	cfg, _ := pgx.ParseConfig(f.DSN())
	if _, err := OpenForeign(t.Context(), cfg); !errors.Is(err, ErrSuperuser) {
		t.Errorf("a superuser on a foreign server: %v", err)
	}
	f.Exec("ALTER ROLE other LOGIN")
	cfg.User = "other"
	foreign, err := OpenForeign(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer foreign.Close()
	if plan, err := foreign.Plan(t.Context(), "SELECT * FROM pg_class WHERE oid = $1"); err != nil || plan.Root.Table != "pg_class" {
		t.Errorf("on a foreign server: %+v, %v", plan, err)
	}
}

func FuzzConditions(f *testing.F) {
	f.Add(`((lower((o.email)::text) = 'a''s'::text) AND ("o"."x""y" = ANY ('{1}'::integer[])))`)
	f.Add(`(o."`)
	f.Fuzz(func(t *testing.T, expression string) {
		for _, c := range conditions("(o.a = 'o.hunter2') AND "+strings.ReplaceAll(expression, "hunter", ""), "o") {
			if c.Column == "hunter2" {
				t.Errorf("a value became the column of %+v", c)
			}
		}
		printed{HashCond: expression, SortKeys: []string{expression}}.node()
	})
}
