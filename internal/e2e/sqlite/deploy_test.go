package sqlite

import (
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestPlannedHandoverWaitsForAReader(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a, b := onDirectory(t).pair()
	reader := b.open("ro")
	defer func() { _ = reader.Close() }()
	_, err := reader.ExecContext(t.Context(), "BEGIN; SELECT count(*) FROM t")
	a.check(err)
	b.run(4, "the primary was left alone", "promote", b.db, "--planned")
	time.AfterFunc(6*time.Second, func() { _, _ = reader.ExecContext(t.Context(), "COMMIT") })
	if strings.Contains(a.output(), "stopping") {
		t.Fatal("the primary stopped")
	}
	b.run(0, "Every commit was kept", "promote", b.db, "--planned")
	b.hasAllOf(a)
	if value := b.writes(); !strings.Contains(values(reader), value) {
		t.Error("the reader does not see the new primary's commits")
	}
}

func TestFailedHandoverIsRolledBack(t *testing.T) {
	testenv.SkipUnlessLong(t)
	// A claim that is withdrawn before the primary has seen it leaves nothing to resume.
	awaitingAnswer := func(a, b *host, f func()) {
		b.filter(func(r *http.Request) bool {
			if strings.Contains(r.URL.Path, "answers") && strings.Contains(a.output(), "stopping") {
				f()
				return false
			}
			return true
		})
	}
	for name, c := range map[string]struct {
		exec  string
		fault func(a, b *host)
	}{
		"the application fails":  {"sleep 0.1; exit 3", func(_, _ *host) {}},
		"the standby is killed":  {"sleep 100", func(a, b *host) { awaitingAnswer(a, b, func() { _ = b.cmd.Process.Kill() }) }},
		"the standby is stopped": {"sleep 100", func(a, b *host) { awaitingAnswer(a, b, func() { _ = b.cmd.Process.Signal(syscall.SIGTERM) }) }},
		"the standby is cut off": {"sleep 100", func(a, b *host) { awaitingAnswer(a, b, b.disconnect) }},
		"the epoch cannot be started": {"sleep 100", func(_, b *host) {
			b.filter(func(r *http.Request) bool {
				return r.Method != http.MethodPut || !strings.Contains(r.URL.Path, "outcomes")
			})
		}},
		"it dies before a heartbeat": {"sleep 100", func(_, b *host) {
			b.filter(func(r *http.Request) bool {
				fatal := r.Method == http.MethodPut && strings.Contains(r.URL.Path, "heartbeats")
				if fatal {
					_ = b.cmd.Process.Kill()
				}
				return !fatal
			})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := onS3(t, s3test.Start)
			a, b := s.host(), s.host()
			a.replicate(a.writer()).healthy()
			b.follow("--exec", c.exec).receives(a.writes())
			c.fault(a, b)
			b.try("promote", b.db, "--planned")
			a.logged("resuming as the primary")
			a.healthy().answers("/primary", 200, "").writes()
			a.stop()
			a.hasAllOf(a)
			s.restored().has(a.rows())
		})
	}
}

func TestHandoverToAMissingProgramIsRefused(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().replicate("--exec", "sleep 100").healthy()
	b := s.host().follow("--exec", "./no-such-server --port 80").healthy()
	b.run(4, "cannot run", "promote", b.db, "--planned")
	if strings.Contains(a.output(), "stopping") {
		t.Error("the primary stopped")
	}
}

// A deployment starts the next process while the last one's application is still shutting down.
func TestRestartOverlapsWithShutdown(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, disk := range []string{"same disk", "empty disk"} {
		t.Run(disk, func(t *testing.T) {
			s := onDirectory(t)
			a, b := s.host().insert("a"), s.host()
			a.replicate("--stop-timeout", "1m", "--exec", `trap "sleep 12; sqlite3 -cmd '.timeout 9000' \"\$HOME/app.db\" \"INSERT INTO t (value) VALUES ('last')\"; exit" TERM; sleep 100 & wait`).healthy()
			if disk == "same disk" {
				b.db = a.db
			}
			s.check(a.cmd.Process.Signal(syscall.SIGTERM))
			b.replicate("--exec", "sleep 100").healthy().has("a last ")
			<-a.exited
		})
	}
}

// An init system may send SIGTERM to every process at once.
func TestStopAfterLitestreamHasEnded(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate("--interval", "1h").healthy()
	a.signalLitestream(syscall.SIGKILL)
	a.insert("b").stop()
	s.restored().has("a b ")
}

// The unit counts 130 as a success.
func TestStopThatCannotUploadFails(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a := s.host().insert("a").replicate().healthy()
	s.s3.Stop()
	s.check(a.insert("b").cmd.Process.Signal(syscall.SIGTERM))
	<-a.exited
	a.exits(3, "start again to upload them")
	s.s3.Resume(t)
	a.once(0, "complete=true")
	s.restored().has("a b ")
}

func TestReaderAfterARollback(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow()
	reader := b.open("ro")
	defer func() { _ = reader.Close() }()
	b.receives("a")
	before := "--to-time=" + time.Now().Format(time.RFC3339Nano)
	for i, columns := range []string{"x, y", "y, x", "z, x, y"} {
		a.exec("CREATE TABLE u (" + columns + "); INSERT INTO u (x, y) VALUES ('x', 'y')").insert(string(rune('0' + i)))
		b.receives(string(rune('0' + i)))
		var got string
		s.check(reader.QueryRowContext(t.Context(), "SELECT x || y FROM u").Scan(&got))
		if got != "xy" {
			t.Errorf("with columns %s, the reader got %q", columns, got)
		}
		a.stop()
		s.check(os.Remove(a.db))
		a.run(0, "", "restore", s.url, a.db, before)
		a.exec("").replicate("--force").healthy()
	}
}

func TestDatabaseOfAnotherSQLiteVersion(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if _, err := exec.LookPath("sqlite3"); err != nil {
		t.Skip("sqlite3 is missing: run `make deps-test`")
	}
	s := onDirectory(t)
	a := s.host().insert("a")
	s.check(exec.CommandContext(t.Context(), "sqlite3", a.db, "CREATE VIRTUAL TABLE f USING fts5 (x); INSERT INTO f VALUES (0.1 + 0.2)").Run())
	a.once(0, "complete=true")
	s.host().replicate().healthy().has("a ")
}
