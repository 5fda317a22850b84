package pgupgrade

import (
	"strings"
	"testing"
	"unicode/utf8"
)

const failedCheck = `Checking cluster versions                                     ok
Checking for presence of required libraries                   fatal

Your installation references loadable libraries that are missing:
    /data/pg_upgrade_output.d/20260301/loadable_libraries.txt
Failure, exiting
`

func TestFailureText(t *testing.T) {
	const want = "Checking for presence of required libraries fatal Your installation references loadable libraries that are missing: In database: shop"
	if got := failureText(failedCheck, "In database: shop\n"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzFailureText(f *testing.F) {
	f.Add(failedCheck, strings.Repeat("é", 1000))
	f.Fuzz(func(t *testing.T, output, report string) {
		if got := failureText(output, report); len(got) > 1500 || strings.Contains(got, "\n") || !utf8.ValidString(got) {
			t.Errorf("not one short line: %q", got)
		}
	})
}

const (
	failedRestore = `pg_restore: creating TABLE "public.plain"
pg_restore: creating TABLE "public.derived"
pg_restore: while PROCESSING TOC:
pg_restore: error: could not execute query: ERROR:  column "b" in child table must not be a generated column
HINT:  Drop the expression.
Command was: CREATE TABLE
`
	failedRole = `ALTER ROLE "app" WITH LOGIN PASSWORD 'secret';
ALTER ROLE "app" SET "old_name" TO 'secret';
psql:/data/pg_upgrade_dump_globals.sql:33: ERROR:  unrecognized configuration parameter "old_name"
`
)

func TestReportNamesTheObject(t *testing.T) {
	var r report
	r.add("pg_upgrade_dump_16385.log", failedRestore, map[string]string{"16385": "shop"})
	r.add("pg_upgrade_utility.log", failedRole, nil)
	const want = `TABLE "public.derived" in database shop (column "b" in child table must not be a generated column. Drop the expression); ` +
		`ALTER ROLE "app" SET "old_name" (unrecognized configuration parameter "old_name")`
	if got := strings.Join(r.objects, "; "); got != want || strings.Contains(r.details, "secret") {
		t.Errorf("got %s, with the details %s", got, r.details)
	}
}

func FuzzFailedObject(f *testing.F) {
	f.Add(failedRestore)
	f.Add(failedRole)
	f.Fuzz(func(t *testing.T, log string) {
		if object, reason := failedObject(log); strings.Contains(object+reason, "\n") || !utf8.ValidString(object+reason) {
			t.Errorf("not one line: %q, %q", object, reason)
		}
	})
}
