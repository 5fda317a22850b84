package testenv

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// ToolsOnPath makes the programs of `make deps-test` available under their plain names.
func ToolsOnPath(t *testing.T) {
	mod, err := exec.CommandContext(t.Context(), "go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatal(err)
	}
	tools := filepath.Join(filepath.Dir(string(mod)), ".tools")
	dir := t.TempDir()
	for _, name := range []string{"litestream", "versitygw"} {
		if found, _ := filepath.Glob(filepath.Join(tools, name+"-v*")); len(found) > 0 {
			if err := os.Symlink(found[len(found)-1], filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

// PostgresMajor returns the programs of a major version, or skips the test.
func PostgresMajor(t testing.TB, major int) string {
	t.Helper()
	dirs := []string{fmt.Sprintf("/usr/lib/postgresql/%d/bin", major)}
	for dir, _ := os.Getwd(); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		dirs = append(dirs, fmt.Sprintf("%s/.tools/servers/%d/bin", dir, major))
	}
	for _, dir := range dirs {
		if _, err := os.Stat(filepath.Join(dir, "postgres")); err == nil {
			return dir
		}
	}
	t.Skipf("needs PostgreSQL %d: run scripts/majors", major)
	return ""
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
