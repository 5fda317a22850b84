package sqlite

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// guardPID returns the parent of the host's application.
func (h *host) guardPID() int {
	pid, err := strconv.Atoi(regexp.MustCompile(`application started" pid=(\d+)`).FindStringSubmatch(h.output())[1])
	h.check(err)
	process, err := procfs.NewProc(pid)
	h.check(err)
	stat, err := process.Stat()
	h.check(err)
	return stat.PPID
}

func (h *host) awaitEndOf(pid int) {
	h.Helper()
	h.Cleanup(func() {
		if line, _ := os.ReadFile(fmt.Sprint("/proc/", pid, "/cmdline")); bytes.Contains(line, []byte(h.db)) {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	h.await("the end of the worker", func() bool {
		line, _ := os.ReadFile(fmt.Sprint("/proc/", pid, "/cmdline"))
		return !bytes.Contains(line, []byte(h.db))
	})
}

// The worker has a session of its own, ignores SIGTERM, and its parent has exited.
func TestEveryDescendantEnds(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, end := range map[string]func(h *host){
		"holdfast is killed": func(h *host) { h.kill() },
		"its guard is killed": func(h *host) {
			h.check(syscall.Kill(h.guardPID(), syscall.SIGKILL))
			h.logged("guard process was killed")
		},
		"holdfast is stopped": func(h *host) { h.stop() },
		"holdfast is frozen":  func(h *host) { h.check(h.cmd.Process.Signal(syscall.SIGSTOP)) },
	} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet("app.db")
			h := f.add()
			h.automatic("--stop-timeout=200ms", "--fence-after=5s", "--max-pause=2s", "--exec", `(trap "" TERM; setsid `+f.application(h)+" &); sleep 1000")
			worker := f.commit().pid
			h.logged("application started")
			h.logged("cannot guarantee that the application stops")
			end(h)
			h.awaitEndOf(worker)
		})
	}
}

func TestWorkersOfSupervisordEnd(t *testing.T) {
	testenv.SkipUnlessLong(t)
	supervisord := testenv.Program(t, "supervisord")
	f := onDirectory(t).fleet("app.db")
	f.command = func(h *host) string {
		dir := t.TempDir()
		config := fmt.Sprintf("[supervisord]\nnodaemon=true\nlogfile=%[1]s/log\npidfile=%[1]s/pid\nchildlogdir=%[1]s\n[program:app]\ncommand=%s\n", dir, f.application(h))
		f.check(os.WriteFile(dir+"/conf", []byte(config), 0o600))
		return supervisord + " -c " + dir + "/conf"
	}
	a := f.start(2)[0]
	worker := f.commit().pid
	a.kill()
	a.awaitEndOf(worker)
	f.primary(a)
	f.commit()
}

// One pair of hosts meets a stray writer, a stopped standby and a full disk.
func TestSecondFailure(t *testing.T) {
	f := onDirectory(t).fleet("app.db")
	f.diskMB = 32
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	b.refusesWrites()
	strays := []string{"stray1", "stray2", "stray3"}
	for _, value := range strays {
		b.tamper(value).logged("was modified")
		f.await("the repair", func() bool { rows := setOf(b.rows()); return !rows[value] && rows[f.commits()[0].value] })
		b.receives(f.commit().value)
	}
	b.kept(".modified").receives("stray3")
	kept := setOf(f.keptRows(b))
	for _, value := range strays {
		if !kept[value] {
			t.Errorf("commit %s is in no kept file", value)
		}
	}

	b.stop()
	a.run(3, "ALARM failover_not_ready", "status", f.url)
	a.answers("/health", 200, `"failover_ready":false`)
	f.launch(b)
	f.await("readiness in every output", func() bool { // a stall of the machine takes it away for a moment
		_, health := a.get("/health")
		_, metrics := a.get("/metrics")
		code, status, _ := a.try("status", f.url)
		inStatus := code == 0 && strings.Contains(status, "Failover: ready")
		return inStatus && strings.Contains(health, `"failover_ready":true`) && regexp.MustCompile(`failover_ready{.*} 1`).MatchString(metrics)
	})

	free := a.fill()
	f.holds(f.primary(a), f.commits())
	free()
	a.receives(f.commit().value)
}

func TestFormerPrimaryRejoinsOnASmallDisk(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	f.diskMB, f.flags = 100, []string{"--async"} // which lets a killed primary have commits of its own
	f.launch(f.add().exec("CREATE TABLE big AS WITH n(i) AS (VALUES (1) UNION ALL SELECT i+1 FROM n WHERE i < 36) SELECT randomblob(1<<20) FROM n")).healthy()
	f.launch(f.add())
	var lost []commit
	for round := range 4 {
		f.ready()
		old := f.primary(nil)
		if round < 2 {
			old.stop()
		} else {
			old.signalLitestream(syscall.SIGSTOP)
			old.wire.cut()
			f.commit() // this one may have begun earlier
			lost = append(lost, f.commit())
			old.kill()
			old.wire.dropConnections()
			old.wire.repair()
		}
		f.primary(old)
		f.launch(old)
	}
	// Each killed primary had commits of its own, and no room for them.
	f.ready()
	kept, _ := filepath.Glob(f.dir + "/holdfast/kept/*/app.db.old-*[0-9]")
	if len(kept) != 2 {
		t.Fatalf("the bucket keeps %q", kept)
	}
	rows := " " + (&host{site: f.site, db: kept[0]}).rows() + (&host{site: f.site, db: kept[1]}).rows()
	for _, c := range append(lost, f.commits()[0]) {
		if !strings.Contains(rows, " "+c.value+" ") {
			t.Errorf("the kept files lack commit %s", c.value)
		}
	}
}

func TestLongTransactionDuringARestartOfLitestream(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	f.command = func(*host) string { return "exec sleep 1000" }
	hosts := f.start(2)
	a := hosts[0].insert("a")
	db := a.open("rw")
	defer func() { _ = db.Close() }()
	_, err := db.ExecContext(t.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('long')")
	f.check(err)
	a.signalLitestream(syscall.SIGKILL)
	time.Sleep(25 * time.Second) // the transaction
	_, err = db.ExecContext(t.Context(), "COMMIT")
	f.check(err)
	hosts[1].receives("long")
	if s := f.ready(); strings.Count(a.output(), "application started") != 1 || !a.isPrimary() || s.Epochs > 2 {
		t.Errorf("the application was restarted, or epochs were wasted: %+v", s)
	}
}

func TestForgottenReader(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().exec("PRAGMA page_size=512; VACUUM; CREATE TABLE big (x)").replicate().healthy()
	reader, writer := a.open("ro"), a.open("rw")
	defer func() { _, _ = reader.Close(), writer.Close() }()
	_, err := reader.ExecContext(t.Context(), "BEGIN; SELECT count(*) FROM t")
	a.check(err)
	for range 14 {
		a.exec("INSERT INTO big VALUES (zeroblob(5<<20))")
	}
	a.answers("/health", 503, "wal_growing")
	// Litestream's forced checkpoint would hold the write lock for a second each time.
	_, err = writer.ExecContext(t.Context(), "PRAGMA busy_timeout=700")
	for i := 0; err == nil && i < 300; i++ {
		_, err = writer.ExecContext(t.Context(), "INSERT INTO t (value) VALUES ('x')")
		time.Sleep(20 * time.Millisecond)
	}
	a.check(err)
	_, err = reader.ExecContext(t.Context(), "COMMIT")
	a.check(err)
	a.await("a smaller WAL", func() bool {
		info, err := os.Stat(a.insert("y").db + "-wal")
		return err == nil && info.Size() <= 32<<20
	})
	a.insert("z").answers("/health", 200, `"epoch":1`).stop()
	a.restored().has(a.rows())
}

func TestExclusiveLockingIsNamed(t *testing.T) {
	testenv.SkipUnlessLong(t)
	sqlite3 := testenv.Program(t, "sqlite3")
	a := onDirectory(t).host().insert("a")
	for _, first := range []string{"", "SELECT count(*) FROM t;"} {
		a.replicate("--exec", fmt.Sprintf(`(echo "%s PRAGMA locking_mode=EXCLUSIVE; INSERT INTO t (value) VALUES (1);"; sleep 100) | %s '%s'`, first, sqlite3, a.db))
		a.announces("exclusive_locking", "locking_mode=EXCLUSIVE")
		a.stop()
	}
	a.once(2, "locking_mode=NORMAL", "--exec", fmt.Sprintf(`%s '%s' "PRAGMA locking_mode=EXCLUSIVE; INSERT INTO t (value) VALUES (1)"`, sqlite3, a.db))
}

// A process that stands still while it connects has the same locks as one in exclusive mode.
func TestStoppedProcessIsNotCalledExclusive(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().insert("a").replicate().healthy()
	script := `echo "PRAGMA locking_mode=EXCLUSIVE; SELECT count(*) FROM t;"; echo '.shell kill -STOP $PPID'; sleep 100`
	shell := exec.CommandContext(t.Context(), "bash", "-c", `exec "$0" "$1" < <(`+script+`)`, testenv.Program(t, "sqlite3"), a.db)
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	a.check(shell.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-shell.Process.Pid, syscall.SIGKILL)
		_ = shell.Wait()
	})
	a.await("the shell to stop", func() bool { return child.HasThreadIn(shell.Process.Pid, child.Stopped) })
	time.Sleep(7 * time.Second) // three reads of the lock table
	if strings.Contains(a.output(), "exclusive_locking") {
		t.Fatal("a stopped process was accused")
	}
	a.check(shell.Process.Signal(syscall.SIGCONT))
	a.announces("exclusive_locking", fmt.Sprint("process ", shell.Process.Pid))
}

// outage cuts every host off from the bucket, and returns the longest time without a commit.
func (f *fleet) outage(length time.Duration, meanwhile func()) time.Duration {
	last := f.commit()
	for _, h := range f.hosts {
		h.silenceBucket()
	}
	meanwhile()
	time.Sleep(length)
	for _, h := range f.hosts {
		h.reconnect()
	}
	f.commit()
	return f.longestGap(last)
}

// longestGap returns the longest time between two commits from last on.
func (f *fleet) longestGap(last commit) (gap time.Duration) {
	for _, c := range f.commits() {
		if c.at > last.at {
			gap, last = max(gap, time.Duration(c.at-last.at)), c
		}
	}
	return gap
}

func TestPrimaryAndStandbyRideOutABucketOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(2)
	a := hosts[0]
	f.outage(72*time.Second, func() { f.launch(f.add()) }) // the new host reaches the bucket, and finds the primary silent
	hosts[1].receives(f.commit().value)
	if strings.Count(a.output(), "application started") != 1 || strings.Contains(a.output(), "failed commit") || !a.isPrimary() {
		t.Fatal("the application was disturbed")
	}
	f.ready()
	a.kill()
	f.holds(f.primary(a), f.commits())
}

// The hosts learn each other's keys from the bucket.
func TestLinkNeedsNoCommonToken(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	f.withToken = true
	a := f.launch(f.add()).healthy()
	f.token += "2"
	f.check(os.WriteFile(f.token, []byte("another"), 0o600))
	f.launch(f.add())
	f.ready()
	f.powerCut(a)
	f.holds(f.primary(a), f.commits())
}

func TestPeerAddressBadInput(t *testing.T) {
	a := onDirectory(t).host()
	taken := a.host().wired().wire.address()
	a.run(1, "with a free port", "run", a.db, a.url, "--exec", "true", "--peer-address", taken)
	for _, address := range []string{":7481", "0.0.0.0:7481", "127.0.0.1", "http://127.0.0.1:7481", "127.0.0.1:7481/x", "127.0.0.1:99999"} {
		a.run(1, "write it like", "run", a.db, a.url, "--exec", "true", "--listen", a.address, "--token-file", "token", "--peer-address", address)
	}
}
