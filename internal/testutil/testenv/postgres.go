package testenv

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// PostgresMajor returns the programs of a major version, or skips the test.
func PostgresMajor(t testing.TB, major int) string {
	t.Helper()
	dir := fmt.Sprintf("/usr/lib/postgresql/%d/bin", major)
	if _, err := os.Stat(filepath.Join(dir, "postgres")); err == nil {
		return dir
	}
	return PinnedPostgres(t, major)
}

// PinnedPostgres returns the programs that scripts/majors installed, or skips the test.
// Each of these releases can be upgraded to the later ones, whatever the distribution ships.
func PinnedPostgres(t testing.TB, major int) string {
	t.Helper()
	for dir, _ := os.Getwd(); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		// The link leads out of the checkout, which the postgres user may be unable to enter.
		if program, err := filepath.EvalSymlinks(fmt.Sprintf("%s/.tools/servers/%d/bin/postgres", dir, major)); err == nil {
			return filepath.Dir(program)
		}
	}
	SkipMissing(t, fmt.Sprint("postgresql-", major), "install micromamba and run scripts/majors")
	return ""
}

// UpgradablePostgres returns the distribution's programs of a major version, unless they are a later
// minor release than the server in newBin knows, as Debian's 15.20 is for 18.6.
func UpgradablePostgres(t testing.TB, major int, newBin string) string {
	t.Helper()
	if bin := PostgresMajor(t, major); !KnowsColumnVersions(t, bin) || KnowsColumnVersions(t, newBin) {
		return bin
	}
	return PinnedPostgres(t, major)
}

// AddColumnVersionsSQL marks the columns of the table "versioned" as a recent minor release does.
const AddColumnVersionsSQL = `CREATE TABLE versioned (n int PRIMARY KEY);
UPDATE pg_attribute SET attoptions = '{pg_attver=1}' WHERE attrelid = 'versioned'::regclass AND attnum > 0`

// KnowsColumnVersions reports whether the server in bin can restore such a table.
func KnowsColumnVersions(t testing.TB, bin string) bool {
	t.Helper()
	program, err := os.ReadFile(filepath.Join(bin, "postgres"))
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Contains(program, []byte("pg_attver"))
}
