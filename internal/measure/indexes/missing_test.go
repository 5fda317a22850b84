package indexes

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const shopSchema = `CREATE TABLE countries AS SELECT i AS id, 'country ' || i AS name FROM generate_series(1, 2000) i;
CREATE TABLE customers (id int PRIMARY KEY, name text); INSERT INTO customers SELECT i, 'name ' || i FROM generate_series(1, 20000) i;
CREATE TABLE kinds (id int PRIMARY KEY); INSERT INTO kinds SELECT generate_series(0, 1000);
CREATE TABLE orders (id int PRIMARY KEY, customer int REFERENCES customers, kind int REFERENCES kinds, email varchar(80), "Token" uuid, status text, tenant int, shop int,
 number int, code int, created timestamptz, shipped timestamptz, note text, batch int);
INSERT INTO orders SELECT i, 1 + i % 10000, i % 3, 'User' || i || '@example.com', md5(i::text)::uuid, CASE WHEN i % 10000 = 0 THEN 'failed' WHEN i % 2 = 0 THEN 'paid' ELSE 'sent' END,
 CASE WHEN i % 2 = 0 THEN 0 ELSE i END, i % 200, i % 199, i, '2026-01-01'::timestamptz + i * 7919 % 150000 * interval '1 minute', CASE WHEN i % 9000 > 0 THEN now() END,
 repeat(md5(i::text), 8), i % 20 FROM generate_series(1, 150000) i;
CREATE INDEX code ON orders (code, id); CREATE INDEX batch ON orders (batch);
CREATE TABLE events (day int, session int, payload text) PARTITION BY RANGE (day);
CREATE TABLE events1 PARTITION OF events FOR VALUES FROM (0) TO (10); CREATE TABLE events2 PARTITION OF events FOR VALUES FROM (10) TO (20); CREATE TABLE events3 PARTITION OF events DEFAULT;
INSERT INTO events SELECT i % 20, i / 7, md5(i::text) FROM generate_series(1, 200000) i;
CREATE FUNCTION current_customer() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 7; END'`

// missingCases have the index that must be advised, or none. Each %d is the number of the call.
var missingCases = []struct{ name, sql, want string }{
	{"a lookup", "SELECT * FROM orders WHERE email = 'User%d@example.com'", "orders (email)"},
	{"a lookup that ends early", `SELECT * FROM orders WHERE "Token" = md5((90000 + %d)::text)::uuid LIMIT 1`, `orders ("Token")`},
	{"one selective column of two", "SELECT count(*) FROM orders WHERE status = 'paid' AND customer = %d", "orders (customer)"},
	{"two columns that are selective together", "SELECT * FROM orders WHERE number = 3 AND shop = %d", "orders (shop, number)"},
	{"a list", "SELECT * FROM orders WHERE customer IN (%d, 500, 600)", "orders (customer)"},
	{"a rare value", "SELECT %d, id FROM orders WHERE status = 'failed'", "orders (status)"},
	{"a few nulls", "SELECT %d, id FROM orders WHERE shipped IS NULL", "orders (shipped)"},
	{"a narrow range", "SELECT %d, id FROM orders WHERE created >= '2026-02-01' AND created < '2026-02-01 00:30'", "orders (created)"},
	{"an update", "UPDATE orders SET note = note WHERE email = 'User%d@example.com'", "orders (email)"},
	{"an expression", "SELECT * FROM orders WHERE lower(email) = 'user%d@example.com'", "orders (lower(email))"},
	{"a join key", "SELECT o.* FROM customers c JOIN orders o ON o.customer = c.id WHERE c.id BETWEEN %[1]d AND %[1]d + 1", ""}, // a generic plan expects many customers
	{"a join key of one row", "SELECT o.* FROM few f JOIN orders o ON o.customer = f.customer WHERE f.id = %d", "orders (customer)"},
	{"an outer join to it", "SELECT count(o.id) FROM few f LEFT JOIN orders o ON o.customer = f.customer WHERE f.id = %d", "orders (customer)"},
	{"ORDER BY with LIMIT", "SELECT %d, * FROM orders ORDER BY created DESC LIMIT 20", "orders (created)"},
	{"the same with a filter", "SELECT %d, * FROM orders WHERE status = 'paid' ORDER BY created DESC, number LIMIT 20", "orders (status, created, number DESC)"},
	{"a poor index", "SELECT * FROM orders WHERE batch = 3 AND email = 'User%d@example.com'", "orders (email)"},
	{"the first by the primary key", "SELECT * FROM orders WHERE email = 'User140%03d@example.com' ORDER BY id LIMIT 1", "orders (email)"},
	{"a subquery for each row", "SELECT (SELECT count(*) FROM orders WHERE customer = c.id) FROM customers c WHERE id IN (%d, 500, 600)", "orders (customer)"},
	{"a partitioned table", "SELECT * FROM events WHERE session = %d", "events (session)"},
	{"one partition", "SELECT * FROM events WHERE day = 3 AND session = %d", "events (session)"},

	{"low selectivity", "SELECT %d, max(number) FROM orders WHERE status = 'paid'", ""},
	{"many rows", "SELECT %d, id FROM orders WHERE kind = 1", ""},
	{"one value in half the rows", "SELECT %d, sum(number) FROM orders WHERE tenant = 0", ""},
	{"a poor index and a poor filter", "SELECT %d, max(number) FROM orders WHERE batch = 4 AND status = 'paid'", ""},
	{"a wide range", "SELECT %d, sum(number) FROM orders WHERE created > '2026-01-02'", ""},
	{"a small table", "SELECT count(*) FROM countries a, countries b WHERE a.name = 'country %d' AND b.name > a.name", ""},
	{"LIKE", "SELECT * FROM orders WHERE email LIKE '%%r%d@example.com'", ""},
	{"OR", "SELECT * FROM orders WHERE email = 'User%d@example.com' OR customer = 7", ""},
	{"another expression", "SELECT * FROM orders WHERE customer + 1 = %d", ""},
	{"a cast", "SELECT * FROM orders WHERE customer::text = '%d'", ""},
	{"a volatile function", "SELECT %d, id FROM orders WHERE customer = current_customer()", ""},
	{"long values", "SELECT id FROM orders WHERE note = repeat(md5('%d'), 8)", ""},
	{"a far page", "SELECT id FROM orders ORDER BY created LIMIT 20 OFFSET 100000 + %d", ""},
	{"the top of an aggregate", "SELECT %d, shop FROM orders GROUP BY shop ORDER BY count(*) LIMIT 5", ""},
	{"a join of everything", "SELECT %d, count(name) FROM customers c JOIN orders o ON o.customer = c.id", ""},
	{"an outer join from it", "SELECT count(f.id), sum(number) FROM orders o LEFT JOIN few f ON o.customer = f.customer AND f.id = %d", ""},
	{"half of the work", "SELECT * FROM orders WHERE email = 'User%d@example.com' AND number < (SELECT max(number) FROM orders)", ""},
	{"an index that has the column", "SELECT * FROM orders WHERE code = %d.0", ""},
}

func TestMissing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	testMissing(t, start(t, pgtest.BinDir(t)))
}

// testMissing follows each piece of advice, and requires a fivefold gain.
func testMissing(t *testing.T, f fixture) {
	f.run(shopSchema, "CREATE TABLE few AS SELECT i AS id, i AS customer FROM generate_series(1, 500) i", "VACUUM ANALYZE")
	c := f.connect()
	check := func(name, sql, want string) {
		f.Exec("SELECT pg_stat_statements_reset()")
		before := f.fastest(c, sql)
		var advice []Finding
		f.eventually("the advice on "+name, func() bool { // Postgres counts deletes with a delay
			advice = slices.DeleteFunc(Combine(time.Now(), f.survey()).Findings, func(f Finding) bool { return f.Kind != Missing })
			return len(advice) > 0 || !strings.HasPrefix(sql, "DELETE") || want == ""
		})
		if got := strings.Join(subjects(Report{Findings: advice}, Missing), "; "); got != want {
			t.Errorf("%s: advised %q, want %q; its fastest call took %v", name, got, want, before)
		}
		for _, finding := range advice {
			f.run(finding.SQL...)
			after := f.fastest(c, strings.Replace(sql, "15000", "17000", 1))
			t.Logf("%s: %s makes it %.0f times as fast, from %v to %v", name, finding.Subject(), before.Seconds()/after.Seconds(), before, after)
			if before < 5*after || strings.Contains(finding.Statement, "example.com") {
				t.Errorf("%s: %+v", name, finding)
			}
			f.run(`DO $$ DECLARE i regclass; BEGIN FOR i IN SELECT oid FROM pg_class WHERE relname ~ '^(orders|events)_.*idx$'
				LOOP EXECUTE 'DROP INDEX ' || i; END LOOP; END $$`)
		}
	}
	for _, c := range missingCases {
		check(c.name, c.sql, c.want)
	}
	check("a foreign key with few values", "DELETE FROM kinds WHERE id = 10 + %d", "")
	check("a foreign key", "DELETE FROM customers WHERE id = 15000 + %d", "orders (customer)")
}

// fastest calls a statement often enough to make it costly. The shortest call depends least on other programs.
func (f fixture) fastest(c *pgx.Conn, sql string) time.Duration {
	fastest, began := time.Hour, time.Now()
	for call := 1; call <= 8 || call <= 200 && time.Since(began) < 600*time.Millisecond; call++ {
		sent := time.Now()
		_, err := c.Exec(f.t.Context(), fmt.Sprintf(sql, call))
		f.must(err)
		fastest = min(fastest, time.Since(sent))
	}
	if strings.HasPrefix(sql, "DELETE") { // an idle session reports its counters late
		time.Sleep(time.Second)
		f.must(c.Ping(f.t.Context()))
	}
	return fastest
}

func TestAdviceDoesNoHarm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := start(t, pgtest.BinDir(t))
	f.run(`CREATE TABLE messages AS SELECT i / 200 AS room, i AS sent, md5(i::text) AS link, repeat(md5(i::text), 4) AS body, i % 9000 = 0 AS pinned FROM generate_series(1, 120000) i`,
		"CREATE INDEX narrow ON messages (room); CREATE INDEX wide ON messages (room, body)", "VACUUM ANALYZE")
	c := f.connect()
	for _, sql := range []string{"SELECT * FROM messages WHERE link = md5('%d')", "SELECT %d, * FROM messages ORDER BY sent DESC LIMIT 10",
		"SELECT %d, * FROM messages WHERE sent > 119990", "SELECT %d, * FROM messages WHERE pinned"} {
		f.fastest(c, sql)
	}
	r := Combine(time.Now(), f.survey())
	if got := slices.Concat(subjects(r, Missing), subjects(r, Redundant)); !slices.Equal(got, []string{"messages (link)"}) {
		t.Errorf("the advice is about %q", got)
	}
	if text := strings.Join(r.Unchecked, " "); !strings.Contains(text, noCertainIndex) || !strings.Contains(text, "WHERE pinned") || !strings.Contains(text, "ORDER BY sent") {
		t.Errorf("the report does not name the scan without advice: %q", text)
	}
	for _, finding := range r.Findings {
		f.run(finding.SQL...)
	}
	f.run("INSERT INTO messages (link) SELECT string_agg(md5(i::text), '') FROM generate_series(1, 500) i")
}

func TestOnlyRealDuplicatesAreListed(t *testing.T) {
	t.Parallel()
	f := start(t, pgtest.BinDir(t))
	f.run("CREATE TABLE accounts (email text, deleted bool); INSERT INTO accounts VALUES (NULL, false), (NULL, false), ('a', true), ('a', false), ('b', false), ('b', false)")
	c := f.connect()
	if _, err := c.Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY ON accounts (lower(email)) WHERE NOT deleted"); err == nil {
		t.Fatal("the table has no duplicates")
	}
	var listed string
	f.must(c.QueryRow(t.Context(), "SELECT string_agg(d::text, ' ') FROM ("+strings.TrimSuffix(f.survey().Findings[0].SQL[0], ";")+") d").Scan(&listed))
	if listed != "(b,2)" {
		t.Errorf("the duplicates are %s", listed)
	}
}

func TestASkippedDatabaseIsNoAllClear(t *testing.T) {
	r := Combine(time.Now(), Survey{Server: "a", Unchecked: []string{"the database app was not checked"}})
	if !strings.HasPrefix(r.Summary(), "Not everything could be checked") {
		t.Error(r.Summary())
	}
}
