package sqlite

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// restoredDirectory restores to a path that does not exist.
func (s *site) restoredDirectory(flags ...string) *host {
	s.Helper()
	h := s.host().beside("copy/app.db")
	s.host().run(0, "Restored", append([]string{"restore", s.url, filepath.Dir(h.db)}, flags...)...)
	return h
}

func present(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func TestDirectoryFailsOverTogether(t *testing.T) {
	f := onS3(t, s3test.Start).fleet(fourFiles...)
	f.notifying("")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.check(os.Mkdir(a.beside("tenants").db, 0o700))
	a.beside("tenants/é 1.sqlite3").insert("later")
	b.beside("tenants/é 1.sqlite3").receives("later")
	b.beside("cable.db").notifyTest(0, "webhook delivered") // it finds the directory's process

	a.stop()
	before := f.commits()
	f.holds(f.primary(a), before)
	f.launch(a).beside("cable.db").receives(f.commit().value)
	if kept, _ := filepath.Glob(a.beside("*.old-*").db); kept != nil {
		t.Errorf("a clean stop left %q", kept)
	}
	b.await("a verified status with the former primary as a ready standby", func() bool { // a starved one is given up for a moment
		code, out, _ := b.try("status", f.url, "--verify")
		return code == 0 && strings.Contains(out, "tenants/é 1.sqlite3") && strings.Contains(out, "Failover: ready")
	})
	restored := f.restoredDirectory()
	f.holds(restored, before)
	restored.beside("tenants/é 1.sqlite3").has("later ")
	if !testenv.Long() {
		return
	}
	a.run(0, "Nothing was lost", "promote", f.path(a), "--planned")
	f.holds(a, f.commits())
	f.ready()
	a.kill()
	f.holds(f.primary(a), f.commits())
	f.launch(a)
	f.ready()
}

func TestDirectoryByHand(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	dir := func(h *host) string { return filepath.Dir(h.db) }
	once := func(h *host, code int, text string, flags ...string) {
		t.Helper()
		h.run(code, text, append([]string{"replicate", dir(h), s.url, "--exec", "true"}, flags...)...)
	}
	a.beside("gone.db").insert("g")
	s.copyFiles(a.db, a.db+".bak")
	s.check(os.WriteFile(a.beside("notes.txt").db, []byte("text"), 0o600))
	a.start("replicate", dir(a), s.url).healthy()
	b.start("follow", s.url, dir(b)).healthy().beside("gone.db").has("g ")
	if files := a.status().Files; len(files) != 2 {
		t.Errorf("replicated: %+v", files)
	}

	// A deletion is followed, and can be undone.
	earlier := "--to-time=" + time.Now().Format(time.RFC3339Nano)
	s.check(os.Remove(a.beside("gone.db").db))
	s.await("the deletion", func() bool { return !present(b.beside("gone.db").db) })
	a.insert("b").healthy()
	b.receives("b")
	if present(s.restoredDirectory().beside("gone.db").db) || present(a.beside("gone.db-wal").db) {
		t.Error("the deleted database is still there")
	}
	past := s.restoredDirectory(earlier)
	past.has("a ")
	past.beside("gone.db").has("g ")

	// A database that cannot be replicated is an alarm, and a damaged stream is replaced.
	s.check(os.Symlink(past.db, a.beside("link.db").db))
	a.answers("/health", 503, "link.db is not replicated")
	s.check(os.Remove(a.beside("link.db").db))
	s.check(os.RemoveAll(strings.TrimPrefix(a.healthy().status().Files[0].ReplicaURL, "file://")))
	a.logged("replica is damaged")
	a.insert("c")
	b.receives("c")
	a.answers("/health", 200, `"epoch":1`).stop()

	// A restart continues the streams, and checks each file.
	streams := a.status().Files[0].ReplicaURL
	once(a, 0, "complete=true")
	if a.status().Files[0].ReplicaURL != streams {
		t.Error("the restart took a new snapshot")
	}
	s.copyFiles(a.db+".bak", a.db)
	once(a, 4, "stale copy")
	s.check(os.Remove(a.db))
	once(a, 0, "restoring")
	a.has("a b c ")
	b.run(0, "Nothing was lost", "promote", dir(b), "--planned")
	b.insert("d").stop()
	once(a, 4, "superseded")

	once(s.host().insert("other"), 4, "another database")
	a.run(4, "never overwrites", "restore", s.url, dir(a))
	s.host().insert("one").once(1, "name a directory")
	a.run(0, "complete=true", "replicate", dir(past), s.url, "--exec", "true", "--force")
	s.restoredDirectory().has("a ")
}

// A transaction that reads and then writes fails at once, whatever its busy timeout, if holdfast writes in between.
func TestNewDatabaseIsMigratedUndisturbed(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host().insert("a"), s.host()
	a.start("replicate", filepath.Dir(a.db), s.url).healthy()
	b.start("follow", s.url, filepath.Dir(b.db)).healthy()
	db := a.beside("new.db").open("rwc")
	defer func() { _ = db.Close() }()
	exec := func(query string) {
		t.Helper()
		_, err := db.ExecContext(t.Context(), query)
		s.check(err)
	}
	exec("PRAGMA synchronous=OFF; PRAGMA journal_mode=WAL; " + schema)
	for began := time.Now(); time.Since(began) < time.Second; {
		exec("BEGIN; SELECT count(*) FROM t")
		time.Sleep(20 * time.Millisecond)
		exec("INSERT INTO t (value) VALUES ('migrated'); COMMIT")
	}
	s.await("the replication of a database that never rests", func() bool {
		exec("INSERT INTO t (value) VALUES ('busy')")
		return present(b.beside("new.db").db)
	})
	b.beside("new.db").receives("migrated")
}

// Removing a database's local state takes a while if that has many files.
func TestRemovedDatabaseLeavesTheApplicationAlone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db", "cache.db")
	a := f.add()
	gone := a.beside("gone.db").insert("g")
	f.launch(a).logged("msg=replicating file=app.db") // the loss of the only replicated file is no removal
	a.healthy()
	state := a.beside(fmt.Sprintf(".holdfast/files/%.12x-holdfast", sha256.Sum256([]byte("gone.db")))).db
	f.check(exec.CommandContext(t.Context(), "sh", "-c", `cd "$0" && seq 60000 | xargs mkdir`, state).Run())
	f.check(os.Remove(gone.db))
	f.await("the removal", func() bool { return !present(state) })
	f.commit()
	a.healthy()
	if strings.Count(a.output(), "application started") != 1 || strings.Contains(a.output(), "giving up") {
		t.Error("the application was restarted")
	}
}

func TestReplicaOfLitestreamsDirectoryMode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().insert("a")
	level := filepath.Join(a.dir, "app.db/ltx/0")
	a.check(os.MkdirAll(level, 0o700))
	a.check(os.WriteFile(level+"/0000000000000001-0000000000000001.ltx", nil, 0o600))
	a.run(1, "replicate to a new URL", "replicate", filepath.Dir(a.db), a.url, "--exec", "true")
}
