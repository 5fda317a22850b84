package dbfile

import (
	"bufio"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// shell starts sqlite3, and returns a function that runs one line and returns its output.
func shell(t *testing.T, path string) (run func(string) string) {
	cmd := exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), path)
	in, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, err)
	cmd.Stderr = cmd.Stdout
	check(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	lines := bufio.NewScanner(out)
	return func(query string) (output string) {
		fmt.Fprintf(in, "%s\n.print end\n", query)
		for lines.Scan() && lines.Text() != "end" {
			output += lines.Text()
		}
		return output
	}
}

func TestFence(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	console := shell(t, path)
	answers := func(query, want string) {
		t.Helper()
		if got := console(query); !strings.Contains(got, want) {
			t.Fatalf("%s gives %q, want %q", query, got, want)
		}
	}
	if fenced, err := Fence(path); fenced || err != nil {
		t.Fatalf("without a connection: %t, %v", fenced, err)
	}
	answers("PRAGMA journal_mode=WAL; CREATE TABLE t (x); BEGIN; INSERT INTO t VALUES ('first');", "wal")
	if _, err := Fence(path); !errors.Is(err, ErrLocked) {
		t.Fatalf("during a write transaction: %v", err)
	}
	answers("COMMIT; BEGIN; SELECT x FROM t;", "first")
	if fenced, err := Fence(path); !fenced {
		t.Fatal(err)
	}
	answers("INSERT INTO t VALUES ('in an open transaction');", "locked")
	answers("ROLLBACK; SELECT x FROM t;", "unable to open")

	reader, err := Open(t.Context(), path)
	check(t, err)
	if reader.Empty() {
		t.Error("holdfast cannot read through the fence")
	}
	answers("INSERT INTO t VALUES ('beside a reader');", "locked")
	reader.Close()
	answers("INSERT INTO t VALUES ('after a reader');", "unable to open")

	writer, err := Open(t.Context(), path)
	check(t, err)
	check(t, writer.PrepareWrites())
	writer.Close()
	answers("INSERT INTO t VALUES ('last'); SELECT group_concat(x) FROM t;", "first,last")
}

func TestFenceEndsWithTheLastConnection(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	console := shell(t, path)
	console("PRAGMA journal_mode=WAL; CREATE TABLE t (x); INSERT INTO t VALUES ('first');")
	if fenced, err := Fence(path); !fenced {
		t.Fatal(err)
	}
	console(".open")
	if got := shell(t, path)("INSERT INTO t VALUES ('last'); SELECT group_concat(x) FROM t;"); got != "first,last" {
		t.Error(got)
	}
}

func TestWriteLocksOutlastTheConnection(t *testing.T) {
	for want, end := range map[string]func(*WriteLocks){
		"later":          (*WriteLocks).Release,
		"unable to open": func(l *WriteLocks) { check(t, l.Fence()) },
	} {
		path := filepath.Join(t.TempDir(), "db")
		console := shell(t, path)
		console("PRAGMA journal_mode=WAL; CREATE TABLE t (x); INSERT INTO t VALUES ('first');")
		db, err := Open(t.Context(), path)
		check(t, err)
		var locks WriteLocks
		check(t, locks.Add(path))
		db.Close()
		if got := console("SELECT x FROM t; INSERT INTO t VALUES ('locked out');"); !strings.Contains(got, "first") || !strings.Contains(got, "is locked") {
			t.Errorf("under the lock, a read and a write give %q", got)
		}
		end(&locks)
		if got := console("INSERT INTO t VALUES (lower('LATER')) RETURNING x;"); !strings.Contains(got, want) {
			t.Errorf("a write gives %q, want %q", got, want)
		}
	}
}

// A WAL that stayed behind would be applied to any file that replaces the database.
func TestWriteLocksAllowTheLastCheckpoint(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	db, err := Open(t.Context(), path)
	check(t, err)
	check(t, db.PrepareWrites())
	var locks WriteLocks
	check(t, locks.Add(path))
	db.Close()
	if locks.Release(); !FullyCheckpointed(path) {
		t.Error("the last connection closed without a checkpoint")
	}
}
