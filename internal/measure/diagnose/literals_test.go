package diagnose

import (
	"strings"
	"testing"
)

func TestWithoutLiterals(t *testing.T) {
	for sql, want := range map[string]string{
		`UPDATE t SET a = $1 WHERE b = $2`:                        `UPDATE t SET a = $1 WHERE b = $2`,
		`ALTER ROLE app PASSWORD 'it''s secret'`:                  `ALTER ROLE app PASSWORD '…'`,
		`ALTER ROLE app PASSWORD 'secr`:                           `ALTER ROLE app PASSWORD '…'`,
		`ALTER ROLE app PASSWORD E'a\'secret' VALID UNTIL 'x'`:    `ALTER ROLE app PASSWORD E'…' VALID UNTIL '…'`,
		`SELECT 'a\' || 'secret'`:                                 `SELECT '…'`,
		`SELECT "it's", 'secret' FROM "t"`:                        `SELECT "it's", '…' FROM "t"`,
		`DO $x$ BEGIN PERFORM 'secret'; END $x$ LANGUAGE plpgsql`: `DO '…' LANGUAGE plpgsql`,
		`DO $$ secret`:                   `DO '…'`,
		"SELECT 1 -- don't, secret\n, 2": "SELECT … \n, …",
		`SELECT /* isn't /* secret */ it's */ 'secret' AS a$b$c`:  `SELECT   '…' AS a$b$c`,
		`CREATE SUBSCRIPTION s CONNECTION 'password=secret' /* x`: `CREATE SUBSCRIPTION s CONNECTION '…'`,
		`CALL pay(4111.50, $1, t1.a2, -7)`:                        `CALL pay(…, $1, t1.a2, -…)`,
		`SELECT date'2026-01-01'`:                                 `SELECT date'…'`,
	} {
		if got := withoutLiterals(sql); got != want || strings.Contains(got, "secret") {
			t.Errorf("%s\n got %s\nwant %s", sql, got, want)
		}
	}
}

// FuzzWithoutLiterals: what a quote holds is gone, and nothing is left that holds more.
func FuzzWithoutLiterals(f *testing.F) {
	f.Add(`ALTER ROLE app PASSWORD `, `it''s`)
	f.Add(`SELECT $1, "a`, `b`)
	f.Add(`/* $$ */ E`, `\`)
	f.Fuzz(func(t *testing.T, before, secret string) {
		got := withoutLiterals(before)
		if again := withoutLiterals(got); again != got && !strings.ContainsAny(before, `"/-`) {
			t.Errorf("%q: %q, then %q", before, got, again)
		}
		if strings.ContainsAny(before, `'"$/-\`) || secret == "" || strings.ContainsAny(secret, `'\…`) || strings.Contains(before, secret) {
			return
		}
		if got := withoutLiterals(before + "'" + secret + "' x"); strings.Contains(got, "'"+secret) {
			t.Errorf("%q is still in %q", secret, got)
		}
	})
}
