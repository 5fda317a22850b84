package sqlite

import (
	"crypto/rand"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestBadInput(t *testing.T) {
	s := onDirectory(t)
	a, b := s.host(), s.host()
	for _, text := range []string{"x", "notes\n", strings.Repeat("notes\n", 1000)} {
		s.check(os.WriteFile(b.db, []byte(text), 0o600))
		b.once(1, "not a SQLite database")
		if got, _ := os.ReadFile(b.db); string(got) != text {
			t.Fatal("the file was changed")
		}
	}
	s.check(os.Remove(b.db))
	a.run(1, "no SQLite replica", "status", s.url)
	a.run(1, "no snapshot", "restore", s.url, a.db)
	a.insert("a").once(0, "")
	b.insert("b").once(4, "another database")
	b.run(0, "", "replicate", b.db, s.url+"2", "--exec", "true")
	b.once(4, "another database", "--force")
	b.run(4, "another URL", "replicate", b.db, "file://"+t.TempDir())
	b.run(1, "prefix of its own", "replicate", b.db, "file://"+filepath.Dir(s.dir))
	b.run(4, "never overwrites", "restore", s.url, b.db)
	b.run(4, "not a standby", "promote", b.db)
	b.run(1, "order of the arguments", "follow", b.db, s.url)
	b.run(1, "create the directory", "restore", s.url, b.db+"x/y")
	a.once(0, "")
	a.once(1, "--interval", "--interval", "0")
	a.once(2, "exit status 7", "--exec", "exit 7")
	if os.Geteuid() == 0 {
		s.check(os.Chown(a.db+"-holdfast", 65534, 65534))
		a.once(1, "run as that user")
	}
	b.has("b ")
	c := s.restored()
	c.run(4, "not a standby", "follow", s.url, c.db)
	c.has("a ")
}

func TestS3Access(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a := s.host().insert("a")
	a.env = append(a.env, "AWS_SECRET_ACCESS_KEY=wrong")
	a.once(1, "check the S3 credentials")
	a.run(1, "check the S3 credentials", "follow", s.url, a.db+"2")
	a.run(1, "check the S3 credentials", "status", s.url)

	// Litestream must get the same endpoint, CA and credentials as holdfast.
	target, _ := url.Parse(s.s3.Endpoint)
	secure := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(target))
	defer secure.Close()
	s.check(os.WriteFile(a.db+".pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600))
	a.disconnect()
	a.once(0, "complete=true", "--credentials-file", s.s3.CredentialsFile, "--endpoint", secure.URL, "--ca-file", a.db+".pem")
	s.restored().has("a ")
}

func TestLockedDatabase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().insert("a")
	for _, c := range []struct{ lock, advice string }{
		{"BEGIN EXCLUSIVE", "end its transaction"},
		{"PRAGMA journal_mode=WAL; BEGIN IMMEDIATE", fmt.Sprint("end the write transaction of process ", os.Getpid())},
	} {
		db := a.open("rw")
		conn, err := db.Conn(t.Context())
		a.check(err)
		_, err = conn.ExecContext(t.Context(), c.lock)
		a.check(err)
		a.once(2, "locked by another process: "+c.advice)
		a.check(conn.Close())
		a.check(db.Close())
	}
	a.replicate().healthy().once(4, "another holdfast process")
	a.restored().has("a ")
}

func TestBusyApplicationDoesNotDelayTheFirstSnapshot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if _, err := exec.LookPath("sqlite3"); err != nil {
		t.Skip("sqlite3 is missing: run `make deps-test`")
	}
	a := onDirectory(t).host().insert("a")
	a.replicate("--exec", "(echo 'BEGIN IMMEDIATE;'; sleep 100) | sqlite3 '"+a.db+"'").healthy().restored().has("a ")
}

func TestFullDisk(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host(), s.host()
	for _, h := range []*host{a, b} {
		if err := syscall.Mount("tmpfs", filepath.Dir(h.db), "tmpfs", 0, "size=4m"); err != nil {
			t.Skip("cannot mount a small file system:", err)
		}
		t.Cleanup(func() { _ = syscall.Unmount(filepath.Dir(h.db), syscall.MNT_DETACH) })
	}
	fill := func(h *host) (free func()) {
		ballast := h.db + rand.Text()
		_ = os.WriteFile(ballast, make([]byte, 4<<20), 0o600)
		return func() { s.check(os.Remove(ballast)) }
	}
	free := fill(a.insert("a"))
	a.once(2, "space")
	free()
	a.replicate().healthy()

	free = fill(b)
	b.run(2, "free some disk space", "restore", s.url, b.db)
	free()
	free = fill(b.follow().healthy())
	a.insert("b")
	b.answers("/health", 503, "no space left").has("a ")
	b.run(2, "no space left", "promote", b.db)
	free()
	b.receives("b")

	a.signalLitestream(syscall.SIGSTOP)
	// The disk probe may hold 256 kB while the disk fills, so the upload must need more.
	free = fill(a.insert("c").exec("CREATE TABLE large AS SELECT randomblob(500000)"))
	a.signalLitestream(syscall.SIGCONT)
	a.answers("/health", 503, "no space left")
	a.answers("/health", 503, "replica_lag") // a shorter lag is healthy once there is space
	free()
	a.healthy().restored().has("a b c ")
}

func TestStaleFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a")
	a.once(0, "")
	s.copyFiles(a.db, a.db+".backup")
	a.replicate().answers("/health", 200, `"epoch":1`).insert("b").stop()

	s.copyFiles(a.db, a.db+".newest")
	s.copyFiles(a.db+".backup", a.db)
	a.once(4, "stale copy")
	s.copyFiles(a.db+".newest", a.db)
	a.replicate().healthy().kill() // which leaves a WAL

	s.copyFiles(a.db+".backup", a.db)
	a.once(4, "would corrupt", "--force")
	s.check(os.Remove(a.db + "-wal"))
	a.once(4, "stale copy")
	a.once(4, "stale copy")
	a.has("a ")
	s.check(os.Remove(a.db))
	a.once(0, "restoring")
	a.has("a b ")
}

// Without a clean stop, a recent backup has the revision of the primary's file.
func TestRecentBackupAfterACrash(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, command := range []string{".backup", "VACUUM INTO", "restore"} {
		t.Run(command, func(t *testing.T) {
			s := onDirectory(t)
			a := s.host().insert("a").replicate().healthy()
			backup := a.db + ".backup"
			if command == "restore" {
				backup = s.restored().db
			} else {
				s.check(exec.CommandContext(t.Context(), testenv.Program(t, "sqlite3"), a.db, command+" '"+backup+"'").Run())
			}
			a.insert("b")
			s.await("the upload", func() bool { return s.restored().rows() == "a b " })
			a.kill()

			s.copyFiles(backup, a.db)
			if command == "VACUUM INTO" {
				a.once(4, "would corrupt")
			}
			s.check(os.Remove(a.db + "-wal"))
			a.once(4, "stale copy")
			a.once(4, "stale copy")
			s.restored().has("a b ")
			a.once(0, "complete=true", "--force")
			s.restored().has("a ")
		})
	}
}

// A primary that began as a restored file is no backup, even if it has never grown.
func TestCrashOfARestoredPrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	s.host().insert("a").exec("PRAGMA user_version=-7").once(0, "complete=true")
	b := s.restored().replicate().healthy()
	b.signalLitestream(syscall.SIGSTOP)
	b.insert("b").kill()
	b.exec("PRAGMA wal_checkpoint(TRUNCATE)").once(0, "complete=true")
	s.restored().exec("INSERT INTO t (value) SELECT user_version FROM pragma_user_version").has("a b -7 ")
}

// A copy can also be newer than the replica, so `run` must not replace it by itself.
func TestVacuumedCopyAfterACrashIsKept(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, layout := range []string{"file", "directory"} {
		t.Run(layout, func(t *testing.T) {
			s := onDirectory(t)
			a := s.host().insert("a")
			path, restored := a.db, s.restored
			if layout == "directory" {
				path, restored = filepath.Dir(a.db), a.restoredDirectory
			}
			run := []string{"run", path, a.url, "--exec", "sleep 100"}
			a.start(run...).healthy().kill()
			vacuumed := s.host().db
			a.insert("b").exec("VACUUM INTO '" + vacuumed + "'")
			s.check(os.RemoveAll(a.db + "-wal"))
			s.copyFiles(vacuumed, a.db)
			a.run(4, "cannot tell which is newer", run...)
			a.run(0, "complete=true", "replicate", path, a.url, "--force", "--exec", "true")
			restored().has("a b ")
			a.start(run...).healthy().has("a b ")
		})
	}
}

func TestRecentRestoreInADirectoryAfterACrash(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a")
	args := []string{"replicate", filepath.Dir(a.db), a.url, "--exec", "sleep 100"}
	backup := a.start(args...).healthy().restoredDirectory()
	a.insert("b")
	s.await("the upload", func() bool { return a.restoredDirectory().rows() == "a b " })
	a.kill()
	s.copyFiles(backup.db, a.db)
	s.check(os.Remove(a.db + "-wal"))
	a.run(4, "stale copy", args...)
}

func TestMigrationDropsUnknownTables(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const drop = "BEGIN IMMEDIATE; DROP TABLE _holdfast; DROP TABLE _litestream_seq; DROP TABLE _litestream_lock; COMMIT"
	a := onDirectory(t).host().insert("a").replicate().healthy()
	a.exec(drop).logged("recreated replication tables")
	a.insert("b").kill()
	a.once(0, "complete=true")
	a.exec(drop).once(4, "lost its _holdfast table")
	a.once(0, "complete=true", "--force")
	a.restored().has("a b ")
}

// Litestream keeps uploading increments to a prefix that was emptied or unmounted.
func TestStopAfterTheBucketWasEmptied(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	s.check(os.Rename(s.dir, s.dir+".gone"))
	s.check(os.Mkdir(s.dir, 0o755)) // a missing directory is an outage
	s.check(a.insert("b").cmd.Process.Signal(syscall.SIGTERM))
	a.exits(3, "may be only in")
	a.once(3, "no epoch records")
	s.url += "2"
	a.once(0, "complete=true", "--force")
	s.restored().has("a b ")
}

func TestCopiesOfARunningPrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, clone, backup := s.host().insert("a").replicate().healthy(), s.host(), s.host()
	s.copyFiles(filepath.Dir(a.db)+"/.", filepath.Dir(clone.db))
	a.exec("VACUUM INTO '" + backup.db + "'")
	for _, h := range []*host{clone, backup, s.host()} {
		h.once(4, "is running")
	}
	a.insert("b")
	s.await("the upload", func() bool { return s.restored().rows() == "a b " })
	a.kill()
	backup.once(4, "stale copy")
	clone.run(4, "stale copy", "replicate", clone.db, s.url)

	// This is also what a power cut leaves with synchronous=NORMAL.
	clone.replicate("--exec", "sleep 100").healthy().has("a b ")
	clone.kept(".old-*[0-9]").has("a ")
	clone.kill()
	s.restored().once(0, "replicating")
}

func TestCrashesKeepUnreplicatedCommits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow()
	a.signalLitestream(syscall.SIGSTOP)
	a.insert("b").kill()
	a.replicate().answers("/health", 200, `"epoch":1`).signalLitestream(syscall.SIGKILL)
	a.insert("c")
	b.receives("c")
	a.answers("/health", 200, `"epoch":1`)

	// SQLite reuses the WAL while Litestream is down. The pin of the restart ends with the next check of the bucket.
	txid := a.status().TXID
	a.answers("/health", 200, fmt.Sprintf(`"txid":%d,`, txid))
	s.check(a.cmd.Process.Signal(syscall.SIGSTOP))
	a.signalLitestream(syscall.SIGKILL)
	a.insert("d").exec("PRAGMA wal_checkpoint(RESTART); PRAGMA user_version=1")
	s.check(a.cmd.Process.Signal(syscall.SIGCONT))
	b.receives("d")
	a.answers("/health", 200, `"epoch":2`)

	// A copied state directory looks as it does after a reboot.
	a.signalLitestream(syscall.SIGSTOP)
	a.insert("e").kill()
	rebooted := s.host()
	s.copyFiles(filepath.Dir(a.db)+"/.", filepath.Dir(rebooted.db))
	rebooted.once(0, "complete=true")
	s.restored().has("a b c d e ")
}

func TestFormatVersion1CanBeTakenOver(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	s.copyFiles("../../sqlite/replica/testdata/v1", s.dir)
	a := s.restored()
	a.once(0, "epoch=3")
	a.has("a b ")
}

func TestPlainLitestream(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, store := range []string{"directory", "s3"} {
		t.Run(store, func(t *testing.T) {
			var s *site
			query := ""
			if store == "s3" {
				s = onS3(t, s3test.Start)
				query = fmt.Sprintf("?endpoint=%s&region=%s", s.s3.Endpoint, s3test.Region)
			} else {
				s = onDirectory(t)
			}
			a, b := s.host().insert("plain"), s.host()
			litestream := func(args ...string) {
				cmd := exec.CommandContext(t.Context(), s.litestream, args...)
				cmd.Env = a.env
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%v: %s", err, out)
				}
			}
			litestream("replicate", "-once", a.db, s.url+query)
			s.restored().has("plain ")
			s.host().insert("other").once(4, "another database")
			a.exec("") // the last connection removes the WAL
			a.replicate().healthy().insert("adopted").stop()
			litestream("restore", "-o", b.db, a.status().ReplicaURL+query)
			b.has("plain adopted ")
		})
	}
}
