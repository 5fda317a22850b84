package pagecheck

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestServerLogLeadsToDamage damages pages of real servers, and expects that their own words lead
// to the damaged chunk.
func TestServerLogLeadsToDamage(t *testing.T) {
	const first = chunkBlocks + 2 // one read of PostgreSQL 18 spans the start of this chunk
	cases := []struct {
		name, sql string
		pages     int
		since     int // the first major version that names the file
	}{
		{name: "one page", pages: 1, sql: "SELECT count(*) FROM %s"},
		{name: "adjacent pages", pages: 3, sql: "SELECT count(*) FROM %s"},
		{name: "verbose log", pages: 3, sql: "SET log_error_verbosity = verbose; SELECT count(*) FROM %s"},
		{name: "zeroed by the server", pages: 3, sql: "SET zero_damaged_pages = on; SELECT count(*) FROM %s"},
		{name: "ignored checksums", pages: 3, sql: "SET ignore_checksum_failure = on; SELECT count(*) FROM %s", since: 18},
	}
	for _, major := range []int{15, 18, 19} {
		t.Run(fmt.Sprint("PostgreSQL ", major), func(t *testing.T) {
			s := pgtest.New(t, testenv.PostgresMajor(t, major))
			s.Init("--data-checksums")
			settings := []string{"fsync=off", "autovacuum=off"}
			s.Start(settings...)
			query := func(sql string) ([]byte, error) {
				return s.Command(t.Context(), "psql", "-XAtc", sql, s.DSN()).CombinedOutput()
			}
			files := make([]api.Fork, len(cases))
			for i := range cases {
				s.Exec(fmt.Sprintf("CREATE TABLE t%d WITH (fillfactor = 10) AS SELECT repeat('x', 900) FROM generate_series(1, 200)", i)) // a row a page
				path, err := query(fmt.Sprintf("SELECT pg_relation_filepath('t%d')", i))
				if err != nil {
					t.Fatalf("%v: %s", err, path)
				}
				files[i] = api.Fork(strings.TrimSpace(string(path)))
			}
			s.Stop()
			for i, c := range cases {
				flipLastBytes(t, filepath.Join(s.Data, string(files[i])), first, c.pages)
			}
			s.Start(settings...)
			for i, c := range cases {
				_, _ = query(fmt.Sprintf(c.sql, fmt.Sprint("t", i))) // most fail
			}
			s.Stop() // the log is complete then

			hints := map[Cursor]bool{}
			for line := range strings.Lines(s.Log()) {
				if at, suspect := parseHint(line); suspect {
					hints[at] = true
				}
			}
			for i, c := range cases {
				if want := (Cursor{files[i], chunkBlocks}); major >= c.since && !hints[want] {
					t.Errorf("%s: no line leads to %v", c.name, want)
				}
			}
			if t.Failed() {
				t.Log(s.Log())
			}
		})
	}
}

// flipLastBytes breaks the checksums of n pages.
func flipLastBytes(t *testing.T, path string, first, n int) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for block := first; block < first+n; block++ {
		data[(block+1)*pageSize-1] ^= 1
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
