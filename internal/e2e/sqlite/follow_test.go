package sqlite

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestCaseLitestream1515StandbyAtGap(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	a.once(0, "")
	b.follow().receives("a")
	reader := b.open("ro")
	defer func() { _ = reader.Close() }()
	values(reader)
	b.stop()

	// Without its compacted files, Litestream writes a new snapshot when it starts.
	a.replicate().healthy().insert("b").stop()
	levels := filepath.Join(s.dir, "epoch-0000000001", "ltx")
	s.check(os.RemoveAll(levels + "/9"))
	increments, _ := filepath.Glob(levels + "/0/*.ltx")
	a.replicate().healthy()
	s.await("a snapshot", func() bool { found, _ := filepath.Glob(levels + "/9/*.ltx"); return len(found) > 0 })
	for _, file := range increments {
		s.check(os.Remove(file))
	}
	b.follow().logged("restoring again")
	s.await("the new row on the open connection", func() bool { return values(reader) == "a b " })
}

func TestCaseLitestream1385StandbyResumesAfterKill(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.pair("--interval", "20ms")
	for i := range 20 {
		b.kill()
		b.follow("--interval", "10ms").receives(a.writes())
		time.Sleep(time.Duration(i) * time.Millisecond) // varies the moment of the kill
		if strings.Contains(b.output(), "modified") {
			t.Fatal("the standby blamed another program for its own update")
		}
	}
	a.stop()
	s.await("equal rows", func() bool { return a.rows() == b.rows() })
	b.stop()

	state, err := os.ReadFile(b.db + "-holdfast/state.json")
	s.check(err)
	s.check(os.WriteFile(b.db+"-holdfast/state.json", bytes.Replace(state, []byte("{"), []byte(`{"updating":true,`), 1), 0o600))
	s.check(os.Truncate(b.db, 5000))
	b.once(4, "torn", "--force")
	b.follow().logged("torn")
	s.await("equal rows", func() bool { return a.rows() == b.rows() })
}

func TestDamagedIncrementNeverReachesTheStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	b.stop()
	a.insert("b").stop()
	compacted, _ := filepath.Glob(s.dir + "/epoch-*/ltx/[1-9]")
	for _, dir := range compacted {
		s.check(os.RemoveAll(dir))
	}
	increments, _ := filepath.Glob(s.dir + "/epoch-*/ltx/0/*.ltx")
	s.check(os.Truncate(increments[1], 150))
	b.follow().answers("/health", 503, "standby_stalled").has("a ")
	s.check(os.Remove(increments[1]))
	a.run(3, "not_restorable", "status", s.url)
	a.run(3, "missing", "restore", s.url, a.db+"2")
	a.once(0, "epoch=2")
	b.receives("b")
}

// The database grows, shrinks and changes its schema under one open reader.
func TestReadersSeeWholeTransactions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	readersSeeWholeTransactions(t, false)
}

func TestReadersSeeWholeTransactionsInWALMode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	readersSeeWholeTransactions(t, true)
}

func readersSeeWholeTransactions(t *testing.T, wal bool) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().exec("CREATE TABLE money (amount, padding)").replicate("--interval", "20ms").healthy()
	b := s.host().follow("--interval", "20ms").healthy()
	reader := b.open("ro")
	defer func() { _ = reader.Close() }()
	if wal {
		defer transaction(b, "rw", "PRAGMA journal_mode=WAL; SELECT count(*) FROM t")()
	}
	for i := range 40 {
		a.exec([]string{
			"WITH n(i) AS (VALUES (-500) UNION ALL SELECT i+1 FROM n WHERE i < 500) INSERT INTO money SELECT i, randomblob(2000) FROM n",
			"UPDATE money SET amount = -amount",
			"DROP INDEX IF EXISTS i; CREATE INDEX i ON money (amount)",
			"DELETE FROM money WHERE abs(amount) > 10; VACUUM",
		}[i%4]).insert(fmt.Sprint(i))
		s.await("the update", func() bool {
			var verdict string
			s.check(reader.QueryRowContext(t.Context(), "SELECT (SELECT total(amount) FROM money) || integrity_check FROM pragma_integrity_check").Scan(&verdict))
			if verdict != "0.0ok" {
				t.Fatal(verdict)
			}
			return strings.HasSuffix(values(reader), fmt.Sprint(i, " "))
		})
	}
	a.stop()
	b.promote("--planned")
	if strings.Contains(b.output(), "again") {
		t.Error("the standby's checksum drifted")
	}
	b.insert("new").has(values(reader))
}

// Rails sets the journal mode on each connection, also in a console that only reads.
func TestConsoleOnAStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	console := b.open("rw")
	defer func() { _ = console.Close() }()
	_, err := console.ExecContext(t.Context(), "PRAGMA journal_mode=WAL; SELECT count(*) FROM t")
	s.check(err)
	for _, value := range []string{"b", "c"} {
		a.exec("CREATE TABLE " + value + " (x)").insert(value)
		b.receives(value)
		if got := values(console); got != a.rows() || strings.Contains(b.output(), "modified") {
			t.Fatalf("the console reads %q, and the primary has %q", got, a.rows())
		}
	}
	_, err = console.ExecContext(t.Context(), "INSERT INTO t (value) VALUES ('refused')")
	s.requireSealError(err)
	b.tamper("stray").logged("was modified")
	a.insert("d")
	b.receives("d")
	b.kept(".modified").has("a b c stray ")
	got := values(console)
	if got != "a b c d " {
		t.Errorf("after the repair, the console reads %q", got)
	}
	b.refusesWrites()
	b.has("a b c d ")
}
