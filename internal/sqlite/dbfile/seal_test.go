package dbfile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// shell starts sqlite3, and returns a function that runs one line and returns its output.
func shell(t *testing.T, path string) (run func(string) string) {
	return startShell(t, exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), path))
}

func startShell(t *testing.T, cmd *exec.Cmd) (run func(string) string) {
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

const (
	refused  = "readonly database"
	firstRow = "PRAGMA journal_mode=WAL; CREATE TABLE t (x); INSERT INTO t VALUES ('first');"
)

func answers(t *testing.T, console func(string) string, query, want string) {
	t.Helper()
	if got := console(query); !strings.Contains(got, want) {
		t.Fatalf("%s gives %q, want %q", query, got, want)
	}
}

// once runs statements on a new connection, which then closes.
func once(t *testing.T, path string) func(string) string {
	return func(query string) string {
		out, _ := exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), path, query).CombinedOutput()
		return string(out)
	}
}

func setSeal(t *testing.T, path string, want Content) {
	t.Helper()
	l, err := OpenWriteLock(path)
	check(t, err)
	defer l.Close()
	check(t, l.Acquire(time.Second))
	if want == Sealed {
		_, err = l.Seal()
	} else {
		err = l.Unseal()
	}
	check(t, err)
	if got, err := ReadContent(path); got != want {
		t.Fatalf("the content is %d, want %d: %v", got, want, err)
	}
}

func TestSealStopsEveryConnection(t *testing.T) {
	for name, preparation := range map[string]string{
		"first page in the WAL":  firstRow,
		"first page in the file": firstRow + "PRAGMA wal_checkpoint(TRUNCATE); UPDATE t SET x = 'other'; UPDATE t SET x = 'first';",
		"checkpointed WAL":       firstRow + "PRAGMA wal_checkpoint;",
		"empty WAL":              firstRow + "PRAGMA wal_checkpoint(TRUNCATE);",
		"reopened":               firstRow + "\n.open PATH\nSELECT x FROM t;",
		"no connection":          firstRow + "\n.open PATH",
		"memory-mapped":          "PRAGMA mmap_size=1000000;" + firstRow + "PRAGMA wal_checkpoint(TRUNCATE); SELECT x FROM t;",
		"rollback journal":       "CREATE TABLE t (x); INSERT INTO t VALUES ('first');",
		"large pages":            "PRAGMA page_size=65536;" + firstRow,
		"after a rollback":       firstRow + "PRAGMA cache_size=1; BEGIN; INSERT INTO t VALUES (zeroblob(1000000)); ROLLBACK;",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "db")
			used, unused, idle := shell(t, path), shell(t, path), shell(t, path)
			used(strings.ReplaceAll(preparation, "PATH", path))
			unused(".timeout 1")
			idle(".timeout 1")
			setSeal(t, path, Sealed)
			for _, console := range []func(string) string{used, unused, once(t, path)} {
				answers(t, console, "INSERT INTO t VALUES ('lost');", refused)
				answers(t, console, "PRAGMA journal_mode=WAL; SELECT group_concat(x) FROM t;", "first")
			}
			setSeal(t, path, Writable)
			answers(t, idle, "INSERT INTO t VALUES ('second'); SELECT group_concat(x) FROM t;", "first,second")
			answers(t, used, "SELECT group_concat(x) FROM t; PRAGMA integrity_check;", "first,secondok")
		})
	}
}

func TestSealBesideTransactions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	console := shell(t, path)
	console(firstRow + "BEGIN; INSERT INTO t VALUES ('open');")
	l, err := OpenWriteLock(path)
	check(t, err)
	if err := l.Acquire(10 * time.Millisecond); !errors.Is(err, ErrLocked) || !strings.Contains(err.Error(), "of process") {
		t.Fatalf("during a write transaction: %v", err)
	}
	l.Close()
	answers(t, console, "COMMIT; BEGIN; SELECT group_concat(x) FROM t;", "first,open")
	setSeal(t, path, Sealed)
	answers(t, console, "INSERT INTO t VALUES ('lost');", "locked")
	answers(t, once(t, path), "INSERT INTO t VALUES ('lost');", refused)
	if err := Checkpoint(t.Context(), path); err != nil {
		t.Error(err)
	}
	setSeal(t, path, Writable)
	answers(t, once(t, path), "INSERT INTO t VALUES ('beside a reader'); SELECT count(*) FROM t;", "3")
	answers(t, console, "SELECT count(*) FROM t;", "2")
}

// The files are copied as a power cut leaves them: without the index, and with any part of the seal's frame.
func TestSealSurvivesACrash(t *testing.T) {
	d := withWAL(t, "INSERT INTO empty VALUES (1)")
	want, err := d.WAL()
	check(t, err)
	l, err := d.OpenWriteLock()
	check(t, err)
	defer l.Close()
	check(t, l.Acquire(time.Second))
	d.Close()
	if got, err := l.Seal(); got != want {
		t.Fatalf("the last commit is %v, want %v: %v", got, want, err)
	}
	wal := read(t, d.path+"-wal")
	for lost, want := range map[int]string{0: refused, 1: "2\nok", 4100: "2\nok"} {
		path := filepath.Join(t.TempDir(), "db")
		check(t, os.WriteFile(path, read(t, d.path), 0o600))
		check(t, os.WriteFile(path+"-wal", wal[:len(wal)-lost], 0o600))
		answers(t, once(t, path), "INSERT INTO empty VALUES (2); SELECT count(*) FROM empty; PRAGMA integrity_check", want)
	}
}

func TestSealKeepsTheStampAndThePosition(t *testing.T) {
	d := withWAL(t, "INSERT INTO empty VALUES (1)")
	want, err := d.WAL()
	check(t, err)
	d.Close()
	setSeal(t, d.path, Sealed)
	if !FullyCheckpointed(d.path) {
		t.Error("the seal counts as a commit")
	}
	check(t, Checkpoint(t.Context(), d.path))
	stamp, end, err := EmptyWAL(d.path)
	if end != want {
		t.Fatalf("the WAL was emptied at %v, want %v: %v", end, want, err)
	}
	setSeal(t, d.path, Writable)
	if now, err := ReadStamp(d.path); now != stamp {
		t.Errorf("the stamp is %v, want %v: %v", now, stamp, err)
	}
}

func TestConnectionToAReplacedFileCannotWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	console := shell(t, path)
	console(firstRow + "PRAGMA wal_checkpoint(TRUNCATE);")
	check(t, os.WriteFile(path+".new", read(t, create(t, variedSchema)), 0o600))
	check(t, os.Rename(path+".new", path))
	setSeal(t, path, Sealed)
	answers(t, console, "INSERT INTO t VALUES ('lost');", "unable to open")
}

// A console keeps the size of the database from before, in the WAL index.
func TestFormerPrimaryGrowsAsACopy(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	console := shell(t, path)
	console(firstRow)
	setSeal(t, path, Sealed)
	check(t, MergeWAL(t.Context(), path))
	overwrite(t, path, "CREATE TABLE u AS SELECT zeroblob(100000) x")
	answers(t, console, "SELECT length(x) FROM u; PRAGMA integrity_check;", "100000ok")
	answers(t, console, "DELETE FROM u;", refused)
}

func overwrite(t *testing.T, path, schema string) {
	t.Helper()
	source := create(t, schema)
	sum, err := MakeCopy(source)
	check(t, err)
	c, err := OpenCopy(path, 0)
	check(t, err)
	defer c.Close()
	check(t, c.Overwrite(source, sum))
	if ok, err := c.Intact(); !ok {
		t.Fatal("the copy is not intact:", err)
	}
}

func TestOverwriteDiscardsOnlyASealedWAL(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	console := shell(t, path)
	console(firstRow)
	c, err := OpenCopy(path, 0)
	check(t, err)
	if err := c.Overwrite(create(t, variedSchema), 0); !errors.Is(err, ErrWritable) {
		t.Fatalf("over a writable file: %v", err)
	}
	c.Close()
	answers(t, console, "SELECT x FROM t;", "first")
	setSeal(t, path, Sealed)
	overwrite(t, path, "CREATE TABLE t (y, x); INSERT INTO t VALUES (1, 'other')")
	answers(t, console, "SELECT x FROM t;", "other")
}

func TestReaderWithoutWriteAccess(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipMissing(t, "root", "the reader is another user")
	}
	c := newCopy(t, "CREATE TABLE t (x); INSERT INTO t VALUES ('first')")
	dir := filepath.Dir(c.path)
	for path, mode := range map[string]os.FileMode{filepath.Dir(dir): 0o755, dir: 0o755, c.path: 0o644} {
		check(t, os.Chmod(path, mode))
	}
	check(t, c.TendJournals())
	cmd := exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), c.path)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	answers(t, once(t, c.path), "SELECT x FROM t", "first") // it must leave the journals
	reader := startShell(t, cmd)
	answers(t, reader, "BEGIN; SELECT x FROM t;", "first")
	if err := apply(c, []*io.SectionReader{increment(t, 2, 2, 'a')}); !errors.Is(err, ErrLocked) {
		t.Fatalf("beside its transaction: %v", err)
	}
	reader("COMMIT;")
	c.Close()
	for _, value := range []string{"second", "third"} {
		overwrite(t, c.path, "CREATE TABLE t (x); INSERT INTO t VALUES ('"+value+"')")
		answers(t, reader, "SELECT x FROM t;", value)
	}
}

// The builds of SQLite with wal2 write to a file of version 3, which 1.0 used.
func TestAnyUnknownWriteVersionIsASeal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	answers(t, once(t, path), firstRow, "wal")
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	check(t, err)
	defer f.Close()
	_, err = f.WriteAt([]byte{3}, writeVersion)
	check(t, err)
	if got, err := ReadContent(path); got != Sealed {
		t.Errorf("the content of a file that 1.0 has sealed is %d: %v", got, err)
	}
	setSeal(t, path, Writable)
	setSeal(t, path, Sealed)
	if got := readVersions(f); got[0] != 255 {
		t.Errorf("the write version is %d", got[0])
	}
}
