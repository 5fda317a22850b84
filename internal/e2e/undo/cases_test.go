package undo

import (
	"maps"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const shopSQL = `CREATE TABLE customers (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, email text NOT NULL UNIQUE, name text, visits int DEFAULT 0);
CREATE TABLE orders (id serial PRIMARY KEY, customer_id int NOT NULL REFERENCES customers ON DELETE CASCADE, total numeric CHECK (total >= 0), body text);
CREATE TABLE notes (id int PRIMARY KEY, customer_id int REFERENCES customers ON DELETE SET NULL, note text);
INSERT INTO customers (email, name) SELECT 'c' || i || '@example.com', 'name ' || i FROM generate_series(1, 20) i;
INSERT INTO orders (customer_id, total, body) SELECT 1 + i % 20, i, CASE WHEN i % 20 = 0 THEN (SELECT string_agg(md5(i || '-' || j), '') FROM generate_series(1, 300) j) END FROM generate_series(1, 200) i;
INSERT INTO notes SELECT i, 1 + i % 20, 'note ' || i FROM generate_series(1, 60) i`

// undoCase is a mistake and the commits after it. Unless it is refused, shop must equal control afterwards.
type undoCase struct {
	setup, mistake string
	later          []string // in both databases
	onlyShop       string   // a later commit that control could not make
	flags          []string

	refusal []string // what the command prints; it then runs again with retry, if that is set
	retry   []string
	kept    string // makes control equal to a partial undo
	query   string // must be true in shop
}

var undoCases = map[string]undoCase{
	"values of every kind": {setup: `CREATE TYPE mood AS ENUM ('ok', 'a b'); CREATE TYPE pair AS (a int, b text); CREATE DOMAIN code AS text NOT NULL DEFAULT 'x' CHECK (VALUE <> '');
		CREATE TABLE "Odd ""Name" (t int PRIMARY KEY, id json, v float8, now point, p pair, m mood[], c code, b bytea, ch char(4), i interval, ts timestamptz, x xml, r regclass,
			money money, "holdfast's" bool, twice int GENERATED ALWAYS AS (t * 2) STORED);
		INSERT INTO "Odd ""Name" VALUES (1, '{"a":  1, "a": 2}', 0.1 + 0.2::float8, '(1,2)', '(,)', '{"a b",NULL}', 'y', '\x00ff', 'a', '-1 day +2 hours', 'infinity', 'a<b/>', 'pg_class', 1.5, true),
			(2, 'null', 'NaN', NULL, NULL, '{}', E'\\N\t\n', '', '', NULL, '2020-01-01 01:02:03.456789+05', NULL, NULL, NULL, NULL), (3, NULL, '-0', NULL, '(1,"")', NULL, 'NULL', NULL, NULL, NULL, NULL, NULL, NULL, NULL, false)`,
		mistake: `DELETE FROM "Odd ""Name" WHERE t < 3; UPDATE "Odd ""Name" SET v = 0, p = NULL, c = 'z', id = '1', now = '(0,0)'`},
	"subtransactions and COPY": {setup: shopSQL, mistake: `DO $$ BEGIN FOR i IN 1..100 LOOP BEGIN UPDATE orders SET total = 0 WHERE id = i; IF i % 3 = 0 THEN RAISE 'no'; END IF;
		EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP; END $$; RESET ROLE; COPY notes (id) FROM PROGRAM 'seq 100 900'`},
	"no key": {setup: "CREATE TABLE log (a int, b json); INSERT INTO log VALUES (1, '1'), (1, '1'), (1, '1'), (2, NULL), (3, '3'), (3, '3')",
		mistake: "DELETE FROM log WHERE ctid IN ('(0,1)', '(0,2)'); UPDATE log SET b = '4' WHERE a = 3; INSERT INTO log VALUES (2, NULL)", later: []string{"INSERT INTO log VALUES (1, '1'), (2, NULL)"}},
	"a key with followers": {setup: "CREATE TABLE a (id int PRIMARY KEY, v int); CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a ON UPDATE CASCADE, v int); INSERT INTO a VALUES (1, 1), (2, 2); INSERT INTO b VALUES (1, 1), (2, 2)",
		mistake: "UPDATE a SET id = id + 10", later: []string{"UPDATE b SET v = 7"}},
	"shifted unique values": {setup: "CREATE TABLE a (id int PRIMARY KEY, place int UNIQUE, v int); INSERT INTO a SELECT i, i FROM generate_series(1, 9) i",
		mistake: "UPDATE a SET place = -place; UPDATE a SET place = 10 + place", later: []string{"ALTER TABLE a ADD n serial", "UPDATE a SET v = id, n = id"}},
	"triggers": {setup: shopSQL + `; CREATE TABLE audit (id serial PRIMARY KEY, op text);
		CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO s.audit (op) VALUES (TG_OP); RETURN NULL; END $$;
		CREATE TRIGGER usual AFTER INSERT OR DELETE ON notes FOR EACH ROW EXECUTE FUNCTION log();
		CREATE TRIGGER always AFTER INSERT OR DELETE ON notes FOR EACH ROW EXECUTE FUNCTION log(); ALTER TABLE notes ENABLE ALWAYS TRIGGER always`, mistake: "DELETE FROM notes WHERE id < 5"},
	"no superuser's rights": {setup: `CREATE FUNCTION harmless(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
			IF current_setting('application_name') !~ 'holdfast undo|pg_restore' THEN RETURN true; END IF;
			IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN RAISE 'superuser'; END IF;
			BEGIN PERFORM set_config('role', 'holdfast', true); EXCEPTION WHEN insufficient_privilege THEN RETURN true; END; RAISE 'it can become a superuser'; END $$;
		CREATE TABLE a (id int PRIMARY KEY CHECK (harmless(id))); CREATE INDEX ON a (id) WHERE harmless(1); INSERT INTO a VALUES (1), (2); CREATE TABLE b (LIKE a INCLUDING ALL); INSERT INTO b VALUES (1);
		ALTER TABLE a ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; RESET ROLE; CREATE TABLE root (id int PRIMARY KEY REFERENCES a ON DELETE CASCADE); INSERT INTO root VALUES (1);
		CREATE TABLE roots (id serial PRIMARY KEY); INSERT INTO roots DEFAULT VALUES`, mistake: "RESET ROLE; DELETE FROM a; DROP TABLE b, roots"},
	"columns changed since": {setup: shopSQL, mistake: "DELETE FROM notes WHERE id < 9; UPDATE customers SET name = NULL",
		later: []string{"ALTER TABLE notes RENAME note TO body", "ALTER TABLE notes ADD note int NOT NULL DEFAULT 7, DROP customer_id", "ALTER TABLE customers RENAME TO people", "VACUUM FULL"}},
	"partitions": {setup: `CREATE TABLE p (id int, day int, v text, PRIMARY KEY (id, day)) PARTITION BY RANGE (day); CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10);
		CREATE TABLE p2 (v text, day int NOT NULL, id int NOT NULL); ALTER TABLE p ATTACH PARTITION p2 FOR VALUES FROM (10) TO (20); CREATE TABLE p3 PARTITION OF p FOR VALUES FROM (20) TO (30);
		INSERT INTO p SELECT i, i, i FROM generate_series(0, 29) i; CREATE TABLE c (id int, day int, FOREIGN KEY (id, day) REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (12, 12)`,
		mistake: "UPDATE p SET day = 15 WHERE id < 3; DELETE FROM p WHERE id IN (12, 5); UPDATE p SET v = 'x' WHERE id > 25"},
	"a dropped partition": {setup: `CREATE TABLE p (id int PRIMARY KEY, v text) PARTITION BY RANGE (id); CREATE INDEX ON p (v); CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10);
		CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (20); INSERT INTO p SELECT i, i FROM generate_series(0, 19) i`, mistake: "DROP TABLE p1", later: []string{"UPDATE p SET v = '' WHERE id > 15"}},
	"TRUNCATE": {setup: shopSQL, mistake: "TRUNCATE customers RESTART IDENTITY CASCADE; INSERT INTO notes VALUES (1, NULL, 'other')",
		query: "SELECT nextval('orders_id_seq') > 200 AND nextval('customers_id_seq') > 20"},
	"a dropped table": {setup: shopSQL + `; CREATE TABLE events (id bigserial, day int, customer int REFERENCES customers, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
		CREATE TABLE events_1 PARTITION OF events FOR VALUES IN (1); INSERT INTO events (day, customer) VALUES (1, 1), (1, 2); CREATE INDEX ON customers (lower(name));
		CREATE VIEW names AS SELECT name FROM customers; CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM names; COMMENT ON COLUMN customers.name IS 'it''s $$ a name';
		CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''fired''; END'; CREATE TRIGGER never BEFORE INSERT ON customers FOR EACH ROW EXECUTE FUNCTION nothing();
		ALTER TABLE customers ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON customers USING (name = current_user); GRANT SELECT (name), UPDATE ON customers TO app; REVOKE INSERT ON customers FROM shop;
		ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO PUBLIC; RESET ROLE; CREATE PUBLICATION feed FOR TABLE customers, notes`,
		mistake: "DROP TABLE customers, events CASCADE", later: []string{"UPDATE notes SET note = 'later'"},
		query: "SELECT nextval('customers_id_seq') > 20 AND nextval('events_id_seq') > 2 AND (TABLE counted) = 20"},
	"a dropped schema": {setup: shopSQL + "; CREATE TYPE mood AS ENUM ('ok'); ALTER TABLE notes ADD m mood; CREATE EXTENSION citext; ALTER TABLE notes ADD c citext UNIQUE", mistake: "DROP SCHEMA s CASCADE"},
	"a dropped column": {setup: shopSQL + `; ALTER TABLE customers ADD plan text NOT NULL DEFAULT 'free' CHECK (plan <> ''); UPDATE customers SET plan = 'paid' WHERE id < 5;
		CREATE INDEX ON customers (plan); CREATE VIEW plans AS SELECT plan FROM customers; COMMENT ON COLUMN customers.plan IS 'what they pay'`,
		mistake: "DELETE FROM customers WHERE id = 1; ALTER TABLE customers DROP plan CASCADE", later: []string{"INSERT INTO customers (email) VALUES ('new')", "UPDATE customers SET visits = 1 WHERE id = 2"}},
	"a newer required column":    {setup: shopSQL, mistake: "DELETE FROM notes WHERE id < 9", later: []string{"ALTER TABLE notes ADD tags text[] NOT NULL DEFAULT '{a,b}'", "ALTER TABLE notes ALTER tags DROP DEFAULT"}},
	"a schema that exists again": {setup: shopSQL, mistake: "DROP SCHEMA s CASCADE", onlyShop: "CREATE SCHEMA s"},
	"--exclude-column": {setup: shopSQL, mistake: "UPDATE customers SET name = '', visits = 1", later: []string{"UPDATE customers SET visits = 2 WHERE id = 1"},
		refusal: []string{"--exclude-column NAME"}, retry: []string{"--exclude-column", "visits"}, kept: "UPDATE customers SET visits = 1 WHERE id > 1"},
	"--table": {setup: shopSQL, mistake: "DELETE FROM notes; DROP TABLE orders; UPDATE customers SET name = ''", flags: []string{"--table", "orders", "--table", "s.notes"}, kept: "UPDATE customers SET name = ''"},

	"a later change": {setup: shopSQL, mistake: "UPDATE customers SET name = NULL", later: []string{"UPDATE customers SET name = 'new' WHERE id = 3", "DELETE FROM customers WHERE id = 4"},
		refusal: []string{"(id)=(3): a later commit has changed name", "(id)=(4): a later commit has deleted it", "--skip-conflicts"}, retry: []string{"--skip-conflicts"}},
	"a counter":         {setup: shopSQL, mistake: "UPDATE customers SET visits = visits - 1", later: []string{"UPDATE customers SET visits = visits + 1 WHERE id = 1"}, refusal: []string{"(id)=(1): a later commit has changed visits"}},
	"a replaced column": {setup: shopSQL, mistake: "ALTER TABLE notes DROP note, ADD note text", refusal: []string{"another column has the name note now"}},
	"a replaced schema": {setup: shopSQL, mistake: "DROP SCHEMA s CASCADE; CREATE SCHEMA s", refusal: []string{"the replacement of the schema s"}, retry: []string{"--partial"}},
	"a taken key": {setup: shopSQL, mistake: "TRUNCATE customers RESTART IDENTITY CASCADE", onlyShop: "INSERT INTO customers (email) VALUES ('new')",
		refusal: []string{"the row of s.customers that it references is in conflict"}, retry: []string{"--skip-conflicts"},
		kept: "DELETE FROM notes WHERE customer_id = 1; DELETE FROM customers WHERE id = 1; INSERT INTO customers OVERRIDING SYSTEM VALUE VALUES (1, 'new')"},
	"a taken unique value": {setup: shopSQL, mistake: "DELETE FROM customers WHERE id < 3", onlyShop: "INSERT INTO customers (email) VALUES ('c1@example.com')",
		refusal: []string{"(id)=(1): it would collide with another row in customers_email_key", "Conflicts in s.orders (10 rows)", "references a row that s.customers lacks"}, retry: []string{"--skip-conflicts"},
		kept: "DELETE FROM customers WHERE id = 1; INSERT INTO customers (email) VALUES ('c1@example.com')"},
	"a new row with a later child": {setup: shopSQL, mistake: "INSERT INTO customers (email) VALUES ('new')", onlyShop: "INSERT INTO notes VALUES (100, 21)", refusal: []string{"(id)=(21): rows of s.notes reference it"}},
	"a deferrable constraint": {setup: "CREATE TABLE a (id int PRIMARY KEY, span int4range, EXCLUDE USING gist (span WITH &&) DEFERRABLE); INSERT INTO a VALUES (1, '[1,5)')",
		mistake: "DELETE FROM a", onlyShop: "INSERT INTO a VALUES (2, '[4,9)')", refusal: []string{"it would collide with another row in a_span_excl"}},
	"a newer check":              {setup: shopSQL, mistake: "DELETE FROM notes", onlyShop: "ALTER TABLE notes ADD CHECK (id > 1)", refusal: []string{"(id)=(1): it would break the check notes_id_check"}},
	"a changed type":             {setup: shopSQL, mistake: "DELETE FROM notes", onlyShop: "ALTER TABLE notes ALTER id TYPE bigint", refusal: []string{"the type of its column id has changed"}},
	"a name in use":              {setup: shopSQL, mistake: "DROP TABLE notes", onlyShop: "CREATE TABLE notes ()", refusal: []string{"another table has the name s.notes now"}},
	"orphans of a dropped table": {setup: shopSQL, mistake: "DROP TABLE notes", onlyShop: "DELETE FROM customers WHERE id = 1", refusal: []string{"a constraint would break", "(customer_id)=(1)"}},
	"other DDL": {setup: shopSQL, mistake: "ALTER TABLE notes ADD x int; CREATE INDEX extra ON orders (total); UPDATE notes SET note = '', x = 1",
		refusal: []string{"the change to the table s notes", "the new index s extra", "add --partial"}, retry: []string{"--partial"}, kept: "ALTER TABLE notes ADD x int; CREATE INDEX extra ON orders (total); UPDATE notes SET x = 1"},
	"a large object": {setup: shopSQL + "; SELECT lo_from_bytea(77, 'x')", mistake: "SELECT lo_unlink(77); DELETE FROM notes", refusal: []string{"the changes to large objects"}},
}

func TestUndoCases(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	cluster := start(t, []string{"a"})
	for _, name := range slices.Sorted(maps.Keys(undoCases)) {
		t.Run(name, func(t *testing.T) { undoCases[name].run(cluster.with(t)) })
	}
}

func (c undoCase) run(f *fixture) {
	f.both("RESET ROLE; SELECT lo_unlink(oid) FROM pg_largeobject_metadata")
	f.reset()
	f.both(c.setup)
	args := append([]string{f.mistake(c.mistake)}, c.flags...)
	f.both(c.later...)
	f.sql(shop, c.onlyShop+"; SELECT 1")
	if c.refusal != nil {
		f.refused(append([]string{"undo", "--yes"}, args...), c.refusal...)
		if c.retry == nil {
			return
		}
	}
	plan := f.undo(append(args, c.retry...)...)
	if want := c.refusal == nil && c.kept == ""; plan.Complete != want {
		f.Errorf("complete is %t: %+v", plan.Complete, plan)
	}
	f.sql(control, c.kept+"; SELECT 1")
	f.wantControl()
	if c.query != "" && f.sql(shop, c.query) != "t" {
		f.Errorf("not true: %s", c.query)
	}
	if plan.Complete && f.undo(args...).UndoXID != 0 {
		f.Error("a repetition has changed something")
	}
}
