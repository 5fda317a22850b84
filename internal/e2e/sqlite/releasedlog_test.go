package sqlite

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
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
			f.await("the lease", func() bool {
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

// eachChoice runs test for the releases that have name, once for each thing that a person can do with a log of 1.1.
func eachChoice(t *testing.T, name string, test func(t *testing.T, r released.Release, apply bool)) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachWith(t, name, func(t *testing.T, r released.Release) {
		t.Run("applied", func(t *testing.T) { test(t, r, true) })
		t.Run("left out", func(t *testing.T) { test(t, r, false) })
	})
}

// promoteWithOldLog requires that promote refuses a log of 1.1, and then gives its consent. The bucket has
// the rows a and b, and the log also c and d. It returns what promote has printed.
func (h *host) promoteWithOldLog(path string, apply bool) string {
	h.Helper()
	h.run(4, "holdfast 1.1 wrote the commit log", "promote", path)
	h.run(4, "Add --apply-log", "promote", path)
	h.run(1, "add --allow-data-loss", "promote", path, "--apply-log")
	h.has("a b ")

	args, wantText, wantRows := []string{"promote", path, "--allow-data-loss"}, "may be lost", "a b "
	if apply {
		args, wantText, wantRows = append(args, "--apply-log"), "was applied, and the result passed the integrity check", "a b c d "
	}
	out := string(h.run(0, wantText, args...))
	if strings.Contains(out, "Nothing was lost") || strings.Contains(out, "Every acknowledged commit") {
		h.Errorf("promote vouches for a log that it could not verify:\n%s", out)
	}
	h.logged("lossless=false")
	h.has(wantRows)
	h.isIntact()
	return out
}

// keptOldLog requires that the state directory has one kept log with the original's records, and returns its path.
func (h *host) keptOldLog(stateDir string, original []byte) string {
	h.Helper()
	kept, err := filepath.Glob(filepath.Join(stateDir, "commits.old-*"))
	h.check(err)
	if len(kept) != 1 {
		h.Fatalf("kept logs: %q", kept)
	}
	if !bytes.Equal(h.firstSegment(kept[0]), original) {
		h.Errorf("%s differs from the log that the release wrote", kept[0])
	}
	return kept[0]
}

// firstSegment returns the first file of the commit log in dir.
func (h *host) firstSegment(dir string) []byte {
	h.Helper()
	records, err := os.ReadFile(filepath.Join(dir, "0"))
	h.check(err)
	return records
}

// Only the standby's log has the last commits. A promotion first waits out the primary's lease of 5 s.
func TestReleasedCommitLog(t *testing.T) {
	eachChoice(t, "sqlite-log", func(t *testing.T, r released.Release, apply bool) {
		s := onDirectory(t)
		_, standby := s.restoreHosts(r.Copy(t, "sqlite-log"))
		stateDir := standby.db + "-holdfast"
		original := standby.firstSegment(stateDir + "/commits")
		standby.follow().logged("following")

		out := standby.promoteWithOldLog(standby.db, apply)
		if kept := standby.keptOldLog(stateDir, original); !apply && !strings.Contains(out, "It is kept in "+kept) {
			t.Errorf("promote does not name %s:\n%s", kept, out)
		}
		standby.run(0, "", "sync", standby.db)
		s.restored().has(standby.rows())
	})
}

func TestReleasedCommitLogOfADirectory(t *testing.T) {
	eachChoice(t, "sqlite-log-directory", func(t *testing.T, r released.Release, apply bool) {
		s := onDirectory(t)
		_, standby := s.restoreHosts(r.Copy(t, "sqlite-log-directory"))
		dir := filepath.Dir(standby.db)
		stateDir := filepath.Join(dir, ".holdfast/catalog.db-holdfast")
		original := standby.firstSegment(stateDir + "/commits")
		standby.start("follow", s.url, dir).logged("following")

		standby.promoteWithOldLog(dir, apply)
		standby.keptOldLog(stateDir, original)
		if !apply {
			if present(standby.beside("new.db").db) || present(standby.beside("upload.txt").db) {
				t.Error("the new primary has files that only the log could give")
			}
			return
		}
		standby.beside("new.db").has("x ")
		if got := standby.contentsOf("upload.txt"); got != "contents" {
			t.Errorf("upload.txt has %q", got)
		}
	})
}

// A new host finds the log that the standby has stored in the bucket.
func TestReleasedStoredCommitLog(t *testing.T) {
	eachChoice(t, "sqlite-log/stored", func(t *testing.T, r released.Release, apply bool) {
		s, files := onDirectory(t), r.Copy(t, "sqlite-log")
		s.copyFiles(files+"/bucket", s.dir)
		s.copyFiles(files+"/stored/.", s.dir)
		h := s.host().follow()
		h.receives("b")

		out := h.promoteWithOldLog(h.db, apply)
		h.stop()
		logs, err := filepath.Glob(s.dir + "/holdfast/logs/*")
		s.check(err)
		if len(logs) != 1 {
			t.Fatalf("the bucket has the logs %q", logs)
		}
		if !apply && !strings.Contains(out, "It is kept in file://"+logs[0]) {
			t.Errorf("promote does not name %s:\n%s", logs[0], out)
		}
	})
}
