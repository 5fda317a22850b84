package sqlite

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRecordCommitLog is TestRecordFiles for a killed primary and its synchronous standby. The bucket has the
// rows a and b, and the standby's commit log also c and d. A directory's log has a new database and an upload too.
// "stored" has the log as the standby later adds it to the bucket.
func TestRecordCommitLog(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, files := range map[string][]string{"sqlite-log": {"app.db"}, "sqlite-log-directory": {"app.db", "new.db"}} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet(files...)
			f.command, f.flags = func(*host) string { return "exec sleep 1000" }, []string{"--interval", "1h"}
			primary, standby := f.add(), f.add()
			commit := func(file, query string) {
				primary.run(0, "", "exec", f.path(primary), "--", testenv.Program(t, "sqlite3"), "-cmd", ".timeout 20000", primary.beside(file).db, query)
			}
			f.launch(primary.insert("a")).healthy()
			f.flags = nil // the standby polls as usual
			f.launch(standby)
			f.ready()
			f.await("the short lease", func() bool {
				beat, err := os.ReadFile(filepath.Join(f.dir, "holdfast/heartbeats/0000000001.json"))
				return err == nil && !bytes.Contains(beat, []byte("usual_lease_seconds"))
			})
			commit("app.db", "INSERT INTO t (value) VALUES ('b')")
			primary.run(0, "", "sync", f.path(primary))
			standby.receives("b")
			commit("app.db", "INSERT INTO t (value) VALUES ('c')")
			if len(files) > 1 {
				primary.put("upload.txt", "contents")
				commit("new.db", "PRAGMA journal_mode=WAL; "+schema+"INSERT INTO t (value) VALUES ('x')")
			}
			commit("app.db", "INSERT INTO t (value) VALUES ('d')")
			standby.kill()
			primary.kill()
			restored := f.restoredFiles()
			restored.has("a b ")
			if present(restored.beside("new.db").db) || present(restored.beside("upload.txt").db) {
				t.Fatal("a restore has files that only the log should give")
			}

			stored := regexp.MustCompile(`\.(db|db-wal|json|ltx|txt)$|/commits/\d+$`).MatchString
			released.RecordDir(t, name+"/bucket", f.dir, func(string) bool { return true })
			released.RecordDir(t, name+"/primary", filepath.Dir(primary.db), stored)
			released.RecordDir(t, name+"/standby", filepath.Dir(standby.db), stored)

			standby.start("follow", f.url, f.path(standby)).logged("its last commits were stored in the bucket")
			released.RecordDir(t, name+"/stored", f.dir, regexp.MustCompile(`^holdfast/logs/`).MatchString)
		})
	}
}

// A promotion applies the commits that only the standby's log has. It first waits out the primary's lease of 5 s.
func TestReleasedCommitLog(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachWith(t, "sqlite-log", func(t *testing.T, r released.Release) {
		_, standby := onDirectory(t).restoreHosts(r.Copy(t, "sqlite-log"))
		standby.follow().logged("following")
		standby.promote()
		standby.has("a b c d ")
	})
}

func TestReleasedCommitLogOfADirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachWith(t, "sqlite-log-directory", func(t *testing.T, r released.Release) {
		s := onDirectory(t)
		_, standby := s.restoreHosts(r.Copy(t, "sqlite-log-directory"))
		dir := filepath.Dir(standby.db)
		standby.start("follow", s.url, dir).logged("following")
		standby.run(0, "", "promote", dir)
		standby.has("a b c d ")
		standby.beside("new.db").has("x ")
		if got := standby.contentsOf("upload.txt"); got != "contents" {
			t.Errorf("upload.txt has %q", got)
		}
	})
}

// A new host takes over from the log that the standby has stored in the bucket.
func TestReleasedStoredCommitLog(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachWith(t, "sqlite-log/stored", func(t *testing.T, r released.Release) {
		s, files := onDirectory(t), r.Copy(t, "sqlite-log")
		s.copyFiles(files+"/bucket", s.dir)
		s.copyFiles(files+"/stored/.", s.dir)
		h := s.host().follow()
		h.receives("b")
		h.promote()
		h.has("a b c d ")
	})
}
