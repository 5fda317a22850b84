package dbfile

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const variedSchema = `CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); CREATE INDEX i ON t (a, b);
	CREATE TABLE w (k PRIMARY KEY, v) WITHOUT ROWID; CREATE TABLE empty (x); CREATE VIEW v AS SELECT 1;
	WITH n(i) AS (VALUES (-100) UNION ALL SELECT i+1 FROM n WHERE i < 200)
	INSERT INTO t SELECT i*i*i, printf('%.*c', abs(i)*(i%7 = 0)*30, 'x'), i/3.0 FROM n;
	INSERT INTO w SELECT id || a, b FROM t WHERE id % 3 = 0; DELETE FROM t WHERE id % 5 = 0; UPDATE t SET b = NULL WHERE id % 4 = 0`

func create(t testing.TB, statements string) string {
	path := filepath.Join(testenv.Memory(t), "db")
	db, err := connect(path, "")
	check(t, err)
	_, err = db.ExecContext(context.Background(), "PRAGMA synchronous=OFF;"+statements)
	check(t, errors.Join(err, db.Close()))
	return path
}

func TestCheckAcceptsEveryLayout(t *testing.T) {
	wide := "CREATE TABLE wide (c"
	for i := range 900 { // its record header and its schema row overflow
		wide += ", c" + strings.Repeat("a", i/26+1) + string(rune('a'+i%26)) + " DEFAULT 'text'"
	}
	for _, options := range []string{"page_size=512", "page_size=65536", "page_size=512; PRAGMA auto_vacuum=FULL", "auto_vacuum=INCREMENTAL", "encoding='UTF-16be'", "journal_mode=WAL"} {
		if warnings, err := Check(t.Context(), create(t, "PRAGMA "+options+";"+variedSchema+";"+wide+"); INSERT INTO wide DEFAULT VALUES")); err != nil || warnings != nil {
			t.Errorf("%s: %v %v", options, warnings, err)
		}
	}
}

// Whatever SQLite's own quick_check finds in a table without constraints, Check finds too.
func TestCheckAgreesWithSQLite(t *testing.T) {
	path := create(t, "PRAGMA page_size=512;"+variedSchema)
	sound, err := os.ReadFile(path)
	check(t, err)
	random, rounds, found := rand.New(rand.NewPCG(testenv.FirstSeed(t, 1), 2)), testenv.Rounds(150, 20000), 0
	for range rounds {
		data, at := bytes.Clone(sound), random.IntN(len(sound))
		if random.IntN(2) == 0 {
			at = at/512*512 + random.IntN(16) // a page's header
		}
		data[at] ^= 1 << random.IntN(8)
		check(t, os.WriteFile(path, data, 0o600))
		db, err := connect(path, "immutable=1&mode=ro")
		check(t, err)
		var verdict string
		sqliteErr := db.QueryRowContext(t.Context(), "PRAGMA quick_check(1)").Scan(&verdict)
		check(t, db.Close())
		_, err = Check(t.Context(), path)
		if verdict != "ok" && !strings.HasPrefix(verdict, "NULL value") && !strings.Contains(verdict, "not in PRIMARY KEY order") {
			found++
			if !errors.Is(err, ErrCorrupt) {
				t.Errorf("byte %d: SQLite says %q %v, Check says %v", at, verdict, sqliteErr, err)
			}
		}
	}
	if found < rounds/10 {
		t.Errorf("only %d of %d changes were damage", found, rounds)
	}
}

// Each database is sound for the SQLite that wrote it, and fails the quick_check of some other version or program.
func TestOtherVersionsNeverBlock(t *testing.T) {
	if _, err := exec.LookPath("sqlite3"); err != nil {
		t.Skip("sqlite3 is missing: run `make deps-test`")
	}
	for _, statements := range []string{
		"CREATE VIRTUAL TABLE f USING fts5 (x); INSERT INTO f VALUES (0.1 + 0.2)",
		"CREATE VIRTUAL TABLE f USING fts4 (x); INSERT INTO f VALUES (0.1 + 0.2)",
		"CREATE TABLE t (x CHECK (x || '' = '0.3')); PRAGMA ignore_check_constraints=ON; INSERT INTO t VALUES (0.1 + 0.2)",
		"CREATE TABLE t (x, y AS (CASE WHEN length(x) < 5 THEN 1 END) NOT NULL); INSERT INTO t SELECT 0.1 + 0.2 WHERE length(0.1 + 0.2) < 5",
		"CREATE TABLE t (x); CREATE INDEX i ON t (x || ''); INSERT INTO t VALUES (0.1 + 0.2)",
		"CREATE VIRTUAL TABLE r USING rtree (id, a, b); INSERT INTO r VALUES (1, 0.1, 0.1 + 0.2)",
		"CREATE TABLE c (x); CREATE VIRTUAL TABLE f USING fts5 (x, content=c); INSERT INTO c VALUES ('not indexed yet')",
	} {
		path := filepath.Join(testenv.Memory(t), "db")
		if out, err := exec.CommandContext(t.Context(), "sqlite3", path, statements).CombinedOutput(); err != nil {
			t.Fatalf("%s: %s", statements, out)
		}
		if _, err := Check(t.Context(), path); err != nil {
			t.Errorf("%s: %v", statements, err)
		}
	}
}

func TestRealDamageBlocks(t *testing.T) {
	const text = "CREATE VIRTUAL TABLE f USING fts5 (x); INSERT INTO f VALUES ('one two three');"
	for name, path := range map[string]string{
		"FTS5 segment":   create(t, text+"UPDATE f_data SET block = x'ffffffffffffffff' WHERE id > 10"),
		"FTS5 structure": create(t, text+"UPDATE f_data SET block = x'00000000ffff' WHERE id = 10"),
		"R*Tree node":    create(t, "CREATE VIRTUAL TABLE r USING rtree (id, a, b); INSERT INTO r VALUES (1, 1, 2); UPDATE r_node SET data = x'00'"),
		"schema":         create(t, "CREATE TABLE t (x); PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql = 'CREATE TABLE t (('"),
		"lost table":     create(t, "CREATE TABLE t (x); PRAGMA writable_schema=ON; DELETE FROM sqlite_schema"),
	} {
		if _, err := Check(t.Context(), path); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	// SQLite cannot run quick_check without the application's collation.
	path := create(t, "CREATE TABLE t (x COLLATE nocase UNIQUE); INSERT INTO t VALUES ('a')")
	data, err := os.ReadFile(path)
	check(t, err)
	data = bytes.ReplaceAll(data, []byte("nocase"), []byte("french"))
	data[4096] = 0xff
	check(t, os.WriteFile(path, data, 0o600))
	if _, err := Check(t.Context(), path); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a damaged page beside an unknown collation: %v", err)
	}
}

func FuzzCheckStructure(f *testing.F) {
	path := create(f, "PRAGMA page_size=512; CREATE TABLE t (x UNIQUE); INSERT INTO t VALUES (1), (zeroblob(900)); CREATE TABLE u (x); DROP TABLE u")
	sound, err := os.ReadFile(path)
	check(f, err)
	f.Add(sound)
	f.Add(sound[:600])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		check(t, os.WriteFile(path, data, 0o600))
		if err := checkStructure(t.Context(), path); err != nil && !errors.Is(err, ErrCorrupt) {
			t.Error(err)
		}
	})
}

// Two histories reach the same schema cookie with different schemas, again and again.
func TestOverwriteInvalidatesReaders(t *testing.T) {
	version := func(options, columns string) (string, uint64) {
		path := create(t, options+"CREATE TABLE t ("+columns+"); INSERT INTO t (a, b) VALUES ('a', 'b')")
		sum, err := MakeCopy(path)
		check(t, err)
		return path, sum
	}
	path, sum := version("", "a, b")
	c, err := OpenCopy(path, sum)
	check(t, err)
	defer c.Close()
	reader, err := connect(path, "mode=ro")
	check(t, err)
	defer func() { _ = reader.Close() }()
	reader.SetMaxOpenConns(1)
	for _, next := range [][2]string{{"", "b, a"}, {"", "x, a, b"}, {"PRAGMA page_size=1024;", "b, x, a"}, {"CREATE TABLE u (x);", "a, b"}, {"", "b, a"}, {"", "a, b"}} {
		var got string
		check(t, reader.QueryRowContext(t.Context(), "SELECT a || b FROM t").Scan(&got))
		if got != "ab" {
			t.Errorf("before %q: read %q", next, got)
		}
		check(t, c.Overwrite(version(next[0], next[1])))
		if ok, err := c.Intact(); !ok {
			t.Errorf("after %q: the checksum differs, %v", next, err)
		}
	}
}
