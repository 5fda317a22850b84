package sqlite

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// checkpointed is a primary with the rows "a b". Its backup lacks "b", which one checkpoint has moved out of the WAL.
type checkpointed struct {
	*host
	path, backup string
	restore      func(flags ...string) *host
}

func withCheckpointedPrimary(t *testing.T, test func(a checkpointed), flags ...string) {
	for _, layout := range []string{"file", "directory"} {
		t.Run(layout, func(t *testing.T) {
			if layout == "directory" {
				testenv.SkipUnlessLong(t)
			}
			s := onDirectory(t)
			h := s.host().insert("a").exec("CREATE TABLE ballast AS SELECT zeroblob(5000000) x")
			a := checkpointed{host: h, path: h.db, backup: s.host().db, restore: s.restored}
			if layout == "directory" {
				a.path, a.restore = filepath.Dir(h.db), h.restoredDirectory
			}
			a.start(a.replicating("sleep 100", flags...)...).healthy()
			s.await("Litestream's first snapshot", func() bool { return len(a.snapshots()) > 0 }) // a test would change the file under it
			s.check(exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), "-cmd", ".timeout 5000", a.db, ".backup '"+a.backup+"'").Run())
			before := a.walHeader()
			a.insert("b").exec("UPDATE ballast SET x = printf('%.*c', 5000000, 'x')")
			s.await("a checkpoint", func() bool { return !bytes.Equal(a.walHeader(), before) })
			a.exec("CREATE TABLE later (x)")
			s.await("the upload", func() bool {
				db := a.restore().open("ro")
				defer func() { _ = db.Close() }()
				_, err := db.ExecContext(t.Context(), "SELECT * FROM later")
				return err == nil
			})
			test(a)
		})
	}
}

func (a checkpointed) replicating(application string, flags ...string) []string {
	return append([]string{"replicate", a.path, a.url, "--exec", application}, flags...)
}

// snapshots returns those of the database in the first epoch.
func (a checkpointed) snapshots() []string {
	dir := replica.Dir(1)
	if a.path != a.db {
		dir = replica.StreamsDir(1) + dir
	}
	files, _ := filepath.Glob(filepath.Join(a.dir, dir, "ltx", "9", "*.ltx"))
	return files
}

func (a checkpointed) walHeader() []byte {
	wal, err := os.ReadFile(a.db + "-wal")
	a.check(err)
	return wal[:32]
}

func (a checkpointed) remove(suffixes ...string) {
	for _, suffix := range suffixes {
		a.check(os.RemoveAll(a.db + suffix))
	}
}

// overwriteWhileOpen copies the backup over a file that a program has open, which is no restore.
func (a checkpointed) overwriteWhileOpen() {
	defer transaction(a.host, "ro", "SELECT count(*) FROM t")()
	a.copyFiles(a.backup, a.db)
	a.answers("/health", 503, "overwritten")
}

// resumed requires that the last run uploaded no snapshot.
func (a checkpointed) resumed() {
	a.Helper()
	if out := a.output(); !strings.Contains(out, "stopped epoch=1 ") || strings.Contains(out, "stream=2") {
		a.Error("the restart began a new epoch or stream")
	}
}

// Without --exec, the application may start first.
func TestRestartBesideANewConnection(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.stop()
		restart := func(statements string) {
			db := a.open("rw")
			_, err := db.ExecContext(t.Context(), statements)
			a.check(err)
			a.start("replicate", a.path, a.url).healthy()
			a.check(db.Close())
			a.stop()
		}
		restart("INSERT INTO t (value) VALUES ('c')")
		a.resumed()
		a.restore().has("a b c ")
		restart("INSERT INTO t (value) VALUES ('d'); PRAGMA wal_checkpoint(TRUNCATE); INSERT INTO later VALUES (1)")
		a.restore().has("a b c d ")
	})
}

func TestRestartAfterAnOverwrite(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.overwriteWhileOpen()
		a.check(a.cmd.Process.Signal(syscall.SIGTERM))
		a.exits(3, "could not be uploaded")
		a.run(4, "was overwritten", a.replicating("true")...)
		a.run(4, "was overwritten", a.replicating("true")...)
		a.remove("", "-wal", "-shm")
		a.start(a.replicating("sleep 100")...).healthy().has("a b ")

		a.kill()
		a.insert("c").run(0, "complete=true", a.replicating("true")...)
		a.restore().has("a b c ")
	})
}

// With this retention, Litestream takes its daily snapshot at the start of each minute.
func TestNoSnapshotOfAnOverwrittenFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.await("a time between two snapshots", func() bool { return time.Now().Second() > 2 && time.Now().Second() < 55 })
		a.exec("CREATE TABLE latest (x)").await("the upload", func() bool { return a.status().Lag == 0 })
		a.overwriteWhileOpen()
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 3*time.Second)))
		a.restore().has("a b ")
	}, "--retention", "1s")
}

func TestBackupBesideANewerWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.kill()
		a.copyFiles(a.backup, a.db)
		a.run(4, "would corrupt", a.replicating("true")...)
		a.run(4, "would corrupt", a.replicating("true", "--force")...)
		a.restore().has("a b ")
		a.remove("-wal", "-shm")
		a.run(0, "complete=true", a.replicating("true", "--force")...)
		a.restore().has("a ")
	})
}

// Nothing shows that this file is a copy, so it becomes the database. The replica must then equal it.
func TestChangedBackupBesideANewerWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.kill()
		(&host{site: a.site, db: a.backup}).exec("PRAGMA user_version=1")
		a.copyFiles(a.backup, a.db)
		a.run(0, "complete=true", a.replicating("true")...)
		a.restore().has(a.rows())
	})
}

func TestChangeOfModeAfterACrashLosesNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.signalLitestream(syscall.SIGSTOP)
		a.insert("c").kill()
		a.check(os.Chmod(a.db, 0o600))
		a.start("run", a.path, a.url, "--exec", "sleep 100", "--fence-after", "5s").healthy().has("a b c ") // a longer lease would need a new epoch
		a.stop()
		a.resumed()
		a.restore().has("a b c ")
	})
}

func TestBackupFromAnEarlierEpoch(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, backup := s.host().insert("a"), s.host().db
	a.once(0, "complete=true")
	s.copyFiles(a.db, backup)
	a.insert("b").once(0, "epoch=2")
	s.copyFiles(backup, a.db)
	s.check(os.Remove(a.db + "-wal"))
	a.once(4, "--force")
	a.once(0, "complete=true", "--force")
	s.restored().has("a ")
}

// Plain SQLite leaves no WAL after its last connection, so people swap the file by itself.
func TestEditedCopyAfterACleanStop(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withCheckpointedPrimary(t, func(a checkpointed) {
		a.stop()
		for _, edit := range []struct{ statements, rows string }{
			{"UPDATE t SET value = 'c' WHERE value = 'b'", "a c "},
			{"DROP TABLE ballast; DELETE FROM t WHERE value = 'a'; VACUUM", "c "},
		} {
			edited := a.site.host()
			a.copyFiles(a.db, edited.db)
			a.copyFiles(edited.exec(edit.statements).db, a.db)
			a.has(edit.rows)
			a.run(0, "complete=true", a.replicating("true")...)
			a.restore().has(edit.rows)
		}
	})
}

func TestReadDuringAStopCostsNoSnapshot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().insert("a")
	a.once(0, "stopped epoch=1")
	a.exec("SELECT * FROM t").once(0, "stopped epoch=1")
	a.check(os.Chmod(a.db, 0o660))
	a.run(4, "another URL", "replicate", a.db, "file://"+t.TempDir())
	a.once(0, "stopped epoch=1")
}

func TestWriteDuringAStopThatKeepsTheTime(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().insert("a")
	a.once(0, "stopped epoch=1")
	before, err := os.Stat(a.db)
	a.check(err)
	a.check(os.Chtimes(a.insert("b").db, before.ModTime(), before.ModTime()))
	a.once(0, "complete=true")
	a.restored().has("a b ")
}

func TestEditedBackupOfTheCurrentWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, script := range map[string]string{
		"cp":    `cp "$1" "$2"`,
		"cp -p": `cp -p "$1" "$2"`,
		"mv":    `mv "$1" "$2"`,
		"touch": `cp "$1" "$2" && find "${2%/*}" -name '*.ltx' -exec touch {} +`,
	} {
		t.Run(name, func(t *testing.T) {
			withCheckpointedPrimary(t, func(a checkpointed) {
				edited := a.restore().exec("UPDATE t SET value = 'c' WHERE value = 'b'")
				a.exec("INSERT INTO later VALUES (1)").kill()
				a.check(exec.CommandContext(t.Context(), "sh", "-c", script, "sh", edited.db, a.db).Run())
				a.run(0, "complete=true", a.replicating("true")...)
				a.restore().has(a.rows())
			})
		})
	}
}
