package history

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A mishap is what happens to a server on which one statement runs in a loop.
type mishap struct {
	name              string
	quick             bool
	setUp, statement  string
	change, afterward string // afterward replaces the statement
	cause             string
	want              []string // in the incident
}

const orders = `CREATE TABLE orders AS SELECT n AS id, n / 4 AS customer, 'secret-' || n AS note FROM generate_series(1, 200000) n; ALTER TABLE orders ADD PRIMARY KEY (id);`

const lookup = "SELECT note FROM orders WHERE customer = 77 AND note <> 'secret'"

var mishaps = []mishap{
	{name: "an idle transaction bloats a job queue", quick: true,
		setUp:     "CREATE TABLE jobs (id bigserial PRIMARY KEY, body text)",
		statement: "INSERT INTO jobs (body) SELECT 'secret' FROM generate_series(1, 50); DELETE FROM jobs WHERE id IN (SELECT id FROM jobs ORDER BY id LIMIT 50 FOR UPDATE SKIP LOCKED)",
		change:    "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM jobs",
		cause:     diagnose.CauseVacuum, want: []string{"idle in transaction", "dead rows of public.jobs", "Application:change"}},
	{name: "a plan flips", quick: true,
		setUp: orders + "CREATE INDEX by_customer ON orders (customer)", statement: "SELECT note FROM orders WHERE customer = (SELECT 77)",
		change: "ALTER TABLE orders ALTER customer SET (n_distinct = 1); ANALYZE orders",
		cause:  CausePlanChange, want: []string{"by_customer", "Steps:Seq Scan on orders", "public.orders was analyzed"}},
	{name: "a new statement lacks an index", quick: true,
		setUp: orders, statement: "SELECT note FROM orders WHERE id = 77", afterward: lookup,
		cause: CauseMissingIndex, want: []string{"rows of public.orders to filter by", "customer", "holdfast indexes"}},
	{name: "an index is dropped",
		setUp: orders + "CREATE INDEX by_customer ON orders (customer)", statement: lookup, change: "DROP INDEX by_customer",
		cause: CauseDroppedIndex, want: []string{"the index by_customer on public.orders (customer) was dropped", "Steps:Seq Scan on orders"}},
	{name: "a trigger is added",
		setUp:     orders + "CREATE TABLE log (n int); CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM count(*) FROM orders; RETURN NEW; END'",
		statement: "INSERT INTO log VALUES (1)", change: "CREATE TRIGGER audit AFTER INSERT ON log FOR EACH ROW EXECUTE FUNCTION audit()",
		cause: CauseSchemaChange, want: []string{"the trigger audit on public.log was added"}},
	{name: "a foreign key has no index",
		setUp:     orders + "CREATE TABLE customers AS SELECT generate_series(0, 99999) AS id; ALTER TABLE customers ADD PRIMARY KEY (id); ALTER TABLE orders ADD FOREIGN KEY (customer) REFERENCES customers",
		statement: "SELECT note FROM orders WHERE id = 77", afterward: "DELETE FROM customers WHERE id = (SELECT max(id) FROM customers)",
		cause: CauseMissingIndex, want: []string{"CREATE INDEX CONCURRENTLY ON public.orders (customer)"}},
	{name: "a sort spills",
		setUp: orders, statement: "SELECT note FROM orders WHERE id = 77", afterward: "SET work_mem = '64kB'; SELECT count(DISTINCT note) FROM orders",
		cause: CauseTempFiles, want: []string{"work_mem"}},
}

func TestCausesOnARealServer(t *testing.T) {
	for _, m := range mishaps {
		t.Run(m.name, func(t *testing.T) {
			if !m.quick {
				testenv.SkipUnlessLong(t)
			}
			t.Parallel()
			m.run(t)
		})
	}
}

func (m mishap) run(t *testing.T) {
	s := pgtest.Start(t, "shared_preload_libraries=pg_stat_statements", "pg_stat_statements.track_utility=off", "autovacuum=off", "fsync=off", "max_parallel_workers_per_gather=0")
	s.Exec(postgres.CreateStatementsSQL, "CREATE ROLE app LOGIN", "CREATE DATABASE app OWNER app")
	connect := func(name string) *pgx.Conn {
		c, err := pgx.Connect(t.Context(), s.DSN()+" user=app dbname=app application_name="+name)
		check(t, err)
		t.Cleanup(func() { _ = c.Close(context.Background()) })
		return c
	}
	exec := func(c *pgx.Conn, sql string) {
		_, err := c.Exec(t.Context(), sql)
		check(t, err)
	}
	client, changer := connect("web"), connect("change")
	exec(changer, m.setUp+"; SELECT pg_stat_force_next_flush()") // or its rows would count as changed after the ANALYZE
	exec(changer, "VACUUM ANALYZE")
	loop := func(sql string, pause time.Duration) (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() {
			for ctx.Err() == nil {
				if _, err := client.Exec(context.Background(), sql); err != nil {
					t.Error(err)
					return
				}
				time.Sleep(pause)
			}
		})
		return func() { cancel(); running.Wait() }
	}

	recorder := &diagnose.Recorder{Length: 2 * time.Second, Serving: func() bool { return true }, Overloaded: func() bool { return false },
		Connect: func(ctx context.Context, database string) (*pgx.Conn, error) {
			return pgx.Connect(ctx, s.DSN()+" application_name=holdfast options=-cpg_stat_statements.track=none dbname="+cmp.Or(database, "postgres"))
		}}
	defer recorder.Close()
	j, q := judge{member: "a"}, Request{Span{time.Now(), time.Now().Add(time.Hour)}}
	var periods []Period
	until := func(ok func(Period) bool) {
		for deadline := time.Now().Add(2 * time.Minute); len(periods) == 0 || !ok(Merge(q, periods...)); {
			if time.Now().After(deadline) {
				t.Fatalf("the incidents are %s", describe(Merge(q, periods...).Incidents...))
			}
			w, err := recorder.Next(t.Context())
			check(t, err)
			periods = append(periods, j.period(w))
		}
	}

	stop := loop(m.statement, 10*time.Millisecond)
	until(func(Period) bool {
		exec(changer, fmt.Sprintf("CREATE VIEW unrelated%d AS SELECT", len(periods))) // once one is noticed, the schema is known
		return len(j.plans.statements) > 0 && j.habits.all.calls >= habitCalls*habitCalls && (m.change == "" || len(j.plans.changes) > 0)
	})
	stop()
	periods = nil
	if m.change != "" {
		exec(changer, m.change)
	}
	defer loop(cmp.Or(m.afterward, m.statement), 0)()
	until(func(p Period) bool {
		if len(p.Incidents) == 0 || p.Incidents[0].Cause != m.cause {
			return false
		}
		for _, want := range m.want {
			if !strings.Contains(describe(p.Incidents[0]), want) {
				return false
			}
		}
		return true
	})
	t.Log(describe(Merge(q, periods...).Incidents...))
	if all := fmt.Sprintf("%+v%s", periods, describe(Merge(q, periods...).Incidents...)); strings.Contains(all, "secret") {
		t.Errorf("a value was kept: %s", all)
	}
}

func describe(incidents ...Incident) (text string) {
	for _, i := range incidents {
		text += fmt.Sprintf("\n%+v effects %+v plan %+v after %+v", i.Finding, i.Effects, i.Plan, i.JustBefore)
	}
	return text
}
