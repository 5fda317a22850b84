package diagnose

import "testing"

func TestUtilityStatementsLoseTheirValues(t *testing.T) {
	for sql, want := range map[string]string{
		`SET app.user = "alice@example.com"`:                         `SET app.user = …`,
		`set local app.user to alice`:                                `set local app.user to …`,
		`SET SESSION "app"."kind" = user, "a;b"`:                     `SET SESSION "app"."kind" = …, …`,
		`SET app.user = U&"alice"`:                                   `SET app.user = …&…`,
		`SET app.user = 🙂ålice`:                                      `SET app.user = …`,
		`SET app.user alice`:                                         `SET app.user …`,
		`SET role TO alice`:                                          `SET role TO …`,
		`SET TIME ZONE "Europe/Oslo"`:                                `SET TIME ZONE …`,
		`BEGIN; SET LOCAL a.b = alice; UPDATE t SET a = b; COMMIT`:   `BEGIN; SET LOCAL a.b = …; UPDATE t SET a = b; COMMIT`,
		`ALTER ROLE app IN DATABASE shop SET app.key TO secret`:      `ALTER ROLE app IN DATABASE shop SET app.key TO …`,
		`ALTER SYSTEM SET app.key = secret`:                          `ALTER SYSTEM SET app.key = …`,
		`ALTER ROLE app PASSWORD "secret"`:                           `ALTER ROLE app PASSWORD …`,
		`ALTER USER app WITH PASSWORD login`:                         `ALTER USER app WITH PASSWORD …`,
		`CREATE USER app IDENTIFIED BY secret`:                       `CREATE USER app … … …`,
		`CREATE TABLE t (a text) WITH (x.owner = alice, y = "bob")`:  `CREATE TABLE t (a text) WITH (x.owner = …, y = …)`,
		`COPY t (a, b) FROM STDIN (FORMAT csv, NULL secret)`:         `COPY t (a, b) FROM STDIN (FORMAT csv, NULL …)`,
		`CREATE TRIGGER g AFTER INSERT ON t EXECUTE FUNCTION f(key)`: `CREATE TRIGGER g AFTER INSERT ON t EXECUTE FUNCTION f(…)`,
		`NOTIFY "alice@example.com", 'hello'`:                        `NOTIFY …, '…'`,
		`CREATE FUNCTION f() RETURNS TABLE () SET a.b TO alice`:      `CREATE FUNCTION f() RETURNS TABLE () SET a.b TO …`,
		`LISTEN alice`:      `LISTEN …`,
		`alice@example.com`: `…@…`,
	} {
		if got := displayText(sql); got != want {
			t.Errorf("%s\n got %s\nwant %s", sql, got, want)
		}
	}
}

func TestKeywordsAndNamesStay(t *testing.T) {
	for _, sql := range []string{
		`SELECT a FROM t WHERE b = c`,
		`(SELECT a) UNION (SELECT b)`,
		`SET ROLE app`,
		`SET LOCAL lock_timeout = E'…'`,
		`SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY`,
		`ALTER ROLE app PASSWORD '…' VALID UNTIL '…'`,
		`ALTER TABLE public."Orders" ALTER COLUMN total SET NOT NULL, ADD note text`,
		`CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS i ON t (lower(email)) WHERE deleted IS NULL`,
		`CREATE MATERIALIZED VIEW v AS SELECT a FROM t JOIN u ON t.id = u.id`,
		`CREATE EXTENSION IF NOT EXISTS vector`,
		`COPY (SELECT a FROM t WHERE b = c) TO STDOUT`,
		`VACUUM (ANALYZE) orders`,
		`autovacuum: VACUUM public.orders (to prevent wraparound)`,
		`<insufficient privilege>`,
	} {
		if got := displayText(sql); got != sql {
			t.Errorf("%s\n got %s", sql, got)
		}
	}
}
