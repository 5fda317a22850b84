package sqlite

import (
	"errors"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// This file tests that the standby and the bucket stay sound after the primary's file and its WAL have parted.
// A program that opens the file after the deletion of its -wal and -shm starts a second WAL, whose commits do not fit those of the first.

const (
	createOther = "CREATE TABLE other (x); INSERT INTO other VALUES (zeroblob(50000))"
	// Both of these take the next free pages.
	growOwn   = "UPDATE own SET x = zeroblob(200000)"
	growOther = "INSERT INTO other VALUES (zeroblob(20000));"
)

// withTwoTables returns a host whose file has two more tables, and no WAL.
func (s *site) withTwoTables() *host {
	return s.host().exec("PRAGMA journal_mode=WAL; CREATE TABLE own AS SELECT 1 x; " + createOther)
}

func (h *host) startSecondWAL(statements string) {
	h.Helper()
	h.check(errors.Join(os.Remove(h.db+"-wal"), os.Remove(h.db+"-shm")))
	h.shell(statements)
}

// shell runs statements in a process of their own, because the connections of one process share their WAL index.
func (h *host) shell(statements string) {
	h.Helper()
	out, err := exec.CommandContext(h.Context(), testenv.Program(h, "sqlite3"), "-cmd", ".timeout 5000", h.db, statements).CombinedOutput()
	if err != nil {
		h.Fatalf("sqlite3: %v: %s", err, out)
	}
}

// secondWALDuringUpload has Litestream find the second WAL when it serves a request from before the deletion.
func (h *host) secondWALDuringUpload() {
	h.Helper()
	h.signalLitestream(syscall.SIGSTOP)
	h.insert("b")
	time.Sleep(1500 * time.Millisecond) // for the request
	h.startSecondWAL(growOther)
	h.signalLitestream(syscall.SIGCONT)
}

// startPair returns a primary and a ready standby, which have the row "a".
func (s *site) startPair() (primary, standby *host) {
	primary = s.withTwoTables().automatic(idleApplication).healthy()
	standby = s.host().automatic(idleApplication).healthy()
	primary.exec(growOwn).insert("a")
	standby.receives("a")
	s.await("a ready standby", func() bool { return primary.status().FailoverReady })
	return primary, standby
}

// recoverSoundly has the next primary commit the row "c", checks both hosts and the bucket, and returns that primary.
// It is the standby, unless a stall of this machine has had the old primary give that up.
func (s *site) recoverSoundly(old, standby *host) (next *host) {
	s.Helper()
	s.await("the next primary", func() bool {
		for _, h := range []*host{old, standby} {
			if code, body := h.get("/primary"); code == http.StatusOK && strings.Contains(body, `"epoch":2`) {
				next = h
			}
		}
		return next != nil
	})
	if next == old && !strings.Contains(old.output(), "it does not confirm commits") {
		s.Error("the standby has not taken over")
	}
	next.isIntact()
	next.shell("INSERT INTO t (value) VALUES ('c')")
	for _, h := range []*host{old, standby} {
		h.receives("c")
		h.isIntact()
	}
	s.restored().isIntact()
	return next
}

func TestSecondWALDuringAnUpload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	primary, standby := s.startPair()
	primary.secondWALDuringUpload()
	if s.recoverSoundly(primary, standby) == standby {
		standby.has("a b c ")
	}
}

// The commit changes a page that the other program has moved into the file.
func TestCommitBesideASecondWAL(t *testing.T) {
	s := onDirectory(t)
	primary, standby := s.startPair()
	old := primary.open("rw")
	defer func() { _ = old.Close() }()
	s.check(old.QueryRowContext(t.Context(), "SELECT count(*) FROM t").Scan(new(int)))
	primary.startSecondWAL("DELETE FROM other; PRAGMA wal_checkpoint")
	_, _ = old.ExecContext(t.Context(), "INSERT INTO other VALUES (1)") // on a slow machine, holdfast has disconnected it
	s.check(old.Close())
	s.recoverSoundly(primary, standby).has("a c ")
}

// holdfast is too slow to take the WAL away, so a program commits to it on top of the other database.
func TestCommitToTheWALOfAReplacedFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	other := s.host().exec("PRAGMA journal_mode=WAL; CREATE TABLE own (x); CREATE TABLE other (x)")
	primary, standby := s.startPair()
	s.check(primary.cmd.Process.Signal(syscall.SIGSTOP))
	s.check(os.Rename(other.db, primary.db))
	primary.shell(growOther)
	s.check(primary.cmd.Process.Signal(syscall.SIGCONT))
	s.recoverSoundly(primary, standby).has("a c ")
}

// The connection has the pages of its commit in its cache, and its checkpoint writes the WAL's zeros to the file.
func TestCommitToAnEmptiedWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	primary, standby := s.startPair()
	old := primary.open("rw")
	defer func() { _ = old.Close() }()
	s.check(old.QueryRowContext(t.Context(), "SELECT count(*) FROM t").Scan(new(int)))
	s.check(os.Truncate(primary.db+"-wal", 0))
	_, _ = old.ExecContext(t.Context(), "INSERT INTO t (value) VALUES ('b'); PRAGMA wal_checkpoint")
	s.recoverSoundly(primary, standby).has("a c ")
}

// `replicate` keeps running without its WAL. With this retention, Litestream takes its daily snapshot at the start of each minute.
func TestNoSnapshotOfASecondWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.withTwoTables().replicate(idleApplication, "--retention", "1s").healthy()
	time.Sleep(2 * time.Second) // for the first snapshot
	s.await("a time between two snapshots", func() bool { return time.Now().Second() > 2 && time.Now().Second() < 55 })
	a.exec(growOwn).insert("a").run(0, "", "sync", a.db)
	a.startSecondWAL(growOther)
	time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 3*time.Second)))
	restored := s.restored()
	restored.isIntact()
	restored.has("a ")
}

// The local file then mixes both WALs, and must not become the next epoch's snapshot.
func TestRestartAfterASecondWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.withTwoTables()
	a.once(0, "complete=true")
	a.replicate(idleApplication).healthy()
	a.exec(growOwn).insert("a").run(0, "", "sync", a.db)
	a.startSecondWAL(growOther)
	a.check(a.cmd.Process.Signal(syscall.SIGTERM))
	a.exits(3, "could not be uploaded")
	code, _, stderr := a.try("replicate", a.db, a.url, "--exec", "true")
	restored := s.restored()
	restored.isIntact()
	restored.has("a ")
	if code != 4 || !strings.Contains(stderr, "lost its -wal or -shm file") {
		t.Errorf("the restart exits with %d: %s", code, stderr)
	}
}

// The host restores its file in place, and leads again. A connection from before must not write to that file.
func TestConnectionOutlivesItsWAL(t *testing.T) {
	for _, suffixes := range [][]string{{"-wal", "-shm"}, {"-wal"}, {"-shm"}} {
		t.Run(strings.Join(suffixes, ""), func(t *testing.T) {
			s := onDirectory(t)
			a := s.withTwoTables().automatic(idleApplication).healthy()
			a.insert("a").run(0, "", "sync", a.db)
			old := a.open("rw")
			defer func() { _ = old.Close() }()
			s.check(old.QueryRowContext(t.Context(), "SELECT count(*) FROM t").Scan(new(int)))
			for _, suffix := range suffixes {
				s.check(os.Remove(a.db + suffix))
			}
			a.answers("/primary", http.StatusOK, `"epoch":2`).run(0, "", "sync", a.db)
			if slices.Contains(suffixes, "-shm") { // so it is healthy only for its first seconds
				a.logged("still uses a deleted -shm file")
			}
			a.shell(growOwn)
			if _, err := old.ExecContext(t.Context(), "DELETE FROM other; PRAGMA wal_checkpoint"); err == nil {
				t.Error("the old connection has committed")
			}
			a.shell(growOther)
			a.run(0, "", "sync", a.db)
			restored := s.restored()
			restored.isIntact()
			restored.has("a ")
		})
	}
}
