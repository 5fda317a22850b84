package sqlite

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// These tests break what "ready" rests on. Each fault must cost readiness, and no data.

const (
	disputeLog = "cannot verify the commit log"
	bypassText = "without waiting, because its SQLite"
)

// driverNamed returns the shell command of a driver, and its environment.
func driverNamed(t *testing.T, name string) (command string, env []string) {
	drivers, env := sqliteDrivers(t)
	return drivers[slices.IndexFunc(drivers, func(d sqliteDriver) bool { return d.name == name })].shellCommand(t, env), env
}

// buildWithMutations returns a holdfast that has the bug which mutation.Env names.
func buildWithMutations(t *testing.T) string {
	program := filepath.Join(t.TempDir(), "holdfast")
	build := exec.CommandContext(t.Context(), "go", "build", "-tags", "mutations", "-ldflags", "-s -w", "-o", program, "github.com/holdfast-db/holdfast/cmd/holdfast")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build with the mutations: %v\n%s", err, out)
	}
	return program
}

func TestPlantedBugsOfTheGateAreCaught(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	program := buildWithMutations(t)
	driver, env := driverNamed(t, "mattn") // its SQLite writes a frame's page before its header
	start := func(t *testing.T, bug mutation.Mutation) (b *bank, primary, standby *host) {
		b = onS3(t, s3test.Start).fleet("app.db").bank(driver)
		b.program, b.env = program, append(slices.Clone(env), mutation.Env+"="+string(bug))
		b.pause.Lock() // or the bug could strike before commits wait for the standby
		defer b.pause.Unlock()
		primary, standby = b.launch(b.add()).healthy(), b.launch(b.add())
		primary.logged("commits wait for a standby")
		return b, primary, standby
	}
	for bug, evidence := range map[mutation.Mutation]string{mutation.GateTrustsOldHeader: "fails SQLite's checksum", mutation.NobodyChecksOldHeader: "the bucket and the commit log differ"} {
		t.Run(string(bug), func(t *testing.T) {
			b, primary, standby := start(t, bug)
			standby.logged(disputeLog)
			if !strings.Contains(standby.output(), evidence) {
				t.Errorf("the standby has not found that %s", evidence)
			}
			primary.logged(givesUpLog)
			primary.logged("epoch=2") // the bug soon damages that one too
			b.await("the kept log", func() bool { return present(standby.db + "-holdfast/commits.disputed") })
			b.commitsMore(20)
			b.requireWorking(primary)
			standby.stop()
			primary.stop()
			b.audit("a restore from the bucket", b.restored())
		})
	}
	t.Run(string(mutation.GateMissesCommits), func(t *testing.T) {
		b, primary, standby := start(t, mutation.GateMissesCommits)
		primary.logged(bypassText)
		b.host().awaitStatus(bypassText)
		b.host().run(3, "Failover: not ready", "status", b.url)
		b.dieInSilence(primary)
		standby.staysStandby(takeoverLimit).run(4, "--allow-data-loss", "promote", standby.db)
	})
}

// escapingWriter has SQLite write with lseek and write, which no filter can trap safely.
// The first argument is the database, and the second says whether it connects for each commit.
const escapingWriter = `
import ctypes, os, sqlite3, sys, time
lib = ctypes.CDLL("libsqlite3.so.0")
lib.sqlite3_vfs_find.restype = ctypes.POINTER(ctypes.c_void_p)
vfs = lib.sqlite3_vfs_find(None)
set_call = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)(vfs[18])
@ctypes.CFUNCTYPE(ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int64)
def seek_and_write(fd, data, size, offset):
    os.lseek(fd, offset, os.SEEK_SET)
    return os.write(fd, ctypes.string_at(data, size))
assert set_call(vfs, b"pwrite64", ctypes.cast(seek_and_write, ctypes.c_void_p)) == 0
while not os.path.exists(sys.argv[1] + ".go"):
    time.sleep(0.05)
while True:
    db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=20)
    db.execute("INSERT INTO t (value) VALUES ('escaped')")
    time.sleep(1000 if sys.argv[2] == "once" else 0.1)
    db.close()
`

func TestApplicationThatBypassesTheGateIsNotReady(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	for _, habit := range []string{"once", "reconnects"} {
		t.Run(habit, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL").asNobody(t) // root can see more
			script := filepath.Join(f.jobs, "writer.py")
			f.check(os.WriteFile(script, []byte(escapingWriter), 0o644))
			f.command = func(h *host) string {
				return fmt.Sprintf("test -e '%[1]s.cured' && exec %[4]s; exec /usr/bin/python3 '%[1]s' '%[2]s' %[3]s", script, h.db, habit, f.application(h))
			}
			a := f.start(2)[0].exec("")
			time.Sleep(100 * time.Millisecond) // the next commit is then known to follow that close
			f.check(os.WriteFile(a.db+".go", nil, 0o644))
			f.host().awaitStatus(bypassText)
			f.host().run(3, "Failover: not ready", "status", f.url)

			f.check(os.WriteFile(script+".cured", nil, 0o644))
			a.run(0, "Restarted", "reload", a.db)
			f.ready()
			f.dieInSilence(a)
			f.losesNothing(a)
		})
	}
}

// The application is either idle with an open connection, or busy.
func TestCronJobKeepsReadinessAndIsNotCalledSafe(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	const idle = `exec /usr/bin/python3 -c "import sqlite3, sys, time; db = sqlite3.connect(sys.argv[1]); db.execute('SELECT 1 FROM sqlite_schema').fetchall(); time.sleep(1000)" '%s'`
	for _, application := range []string{"idle", "busy"} {
		t.Run(application, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
			if application == "idle" {
				f.command = func(h *host) string { return fmt.Sprintf(idle, h.db) }
			}
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			for range 40 { // a job that comes and goes
				a.insert("cron")
				time.Sleep(60 * time.Millisecond)
			}
			console := a.open("rw")
			defer func() { _ = console.Close() }()
			for range 40 { // and one that stays
				_, err := console.ExecContext(t.Context(), "INSERT INTO t (value) VALUES ('console')")
				f.check(err)
				time.Sleep(60 * time.Millisecond)
			}
			if s := f.ready(); s.Ungated == 0 || strings.Contains(a.output(), "commits cannot wait") {
				t.Errorf("status counts %d commits that have not waited, and the log has:\n%s", s.Ungated, a.output())
			}
			f.check(console.Close())
			f.powerCut(a)
			b.logged("lossless=false")
			f.holds(b, f.commits())
		})
	}
}

func TestUncoveredDatabaseEndsReadiness(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	for kind, c := range map[string]struct{ name, mode string }{
		"temporary": {"work.tmp", "WAL"}, "temporary with a journal": {"a#b.tmp", "DELETE"},
	} {
		t.Run(kind, func(t *testing.T) {
			name, mode := c.name, c.mode
			f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
			a := f.start(2)[0]
			uncovered := a.beside(name)
			f.check(os.MkdirAll(filepath.Dir(uncovered.db), 0o700))
			f.perform(a.inURI(name), "PRAGMA journal_mode="+mode+"; "+schema+"INSERT INTO t (value) VALUES ('first')")
			if _, health := a.get("/health"); strings.Contains(health, `"synchronous":true`) {
				t.Errorf("the commit has returned beside a synchronous standby: %s", health)
			}
			f.host().awaitStatus(name + " is not replicated")
			f.host().run(3, "Failover: not ready", "status", f.url)

			for _, suffix := range []string{"", "-wal", "-shm"} {
				f.check(os.RemoveAll(uncovered.db + suffix))
			}
			f.ready()
			f.dieInSilence(a)
			f.losesNothing(a)
		})
	}
}

// A closed database with a rollback journal is whole as a plain file, and a backup never counts as a database.
func TestExportsAndBackupsAreCoveredAsPlainFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.start(2)[0]
	f.perform(a, fmt.Sprintf("VACUUM INTO '%s'", a.beside("copy.bak").db))
	if strings.Contains(a.output(), "commits cannot wait") {
		t.Fatalf("a backup has ended readiness:\n%s", a.output())
	}

	export := a.beside("exports/one")
	f.check(os.MkdirAll(filepath.Dir(export.db), 0o700))
	f.perform(a, fmt.Sprintf("ATTACH '%s' AS e; CREATE TABLE e.t (id INTEGER PRIMARY KEY, value); INSERT INTO e.t (value) VALUES ('exported'); DETACH e", export.db))
	f.check(os.WriteFile(export.db+"-journal", make([]byte, 512), 0o600)) // as in a transaction that lasts until the scan of a sync
	a.run(0, "", "sync", f.path(a))
	f.check(os.Remove(export.db + "-journal"))
	f.await("a synchronous standby", func() bool { return strings.Count(a.output(), "commits wait for a standby") > 1 })
	f.ready()
	f.dieInSilence(a)
	f.losesNothing(a).beside("exports/one").has("exported ")
	if strings.Contains(a.output(), "msg=replicating file=exports/one") {
		t.Error("a file with another name has become a member")
	}
}

func TestExcludedAndReadDatabasesKeepReadiness(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	f.flags = append(f.flags, "--exclude", "cache")
	a := f.start(2)[0]
	for _, dir := range []string{"cache", "uploads"} {
		f.check(os.Mkdir(a.beside(dir).db, 0o700))
	}
	a.beside("uploads/read").exec("PRAGMA journal_mode=WAL")
	f.check(os.WriteFile(a.beside("uploads/read-wal").db, nil, 0o600)) // as a read-only connection leaves it
	for _, name := range []string{"cache/blob", "cache/c.db"} {
		f.perform(a.beside(name), "PRAGMA journal_mode=WAL; BEGIN; "+schema+"INSERT INTO t (value) VALUES ('cached'); COMMIT")
	}
	a.run(0, "", "sync", filepath.Dir(a.db))
	f.restoredDirectory().beside("cache/c.db").has("cached ") // patterns do not apply to databases
	f.ready()
	if strings.Contains(a.output(), "cannot replicate") || strings.Contains(a.output(), "commits cannot wait") {
		t.Errorf("the log has:\n%s", a.output())
	}
}

// The script writes as SQLCipher does with a rollback journal.
func TestEncryptedDatabaseEndsReadiness(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const script = `import os, sys, time
while not os.path.exists(sys.argv[1] + "-journal"): time.sleep(0.05)
os.pwrite(os.open(sys.argv[1], os.O_RDWR | os.O_CREAT), os.urandom(4096), 0)
time.sleep(1000)`
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	f.command = func(h *host) string {
		return fmt.Sprintf("/usr/bin/python3 -c '%s' '%s' & exec %s", script, h.beside("secret.db").db, f.application(h))
	}
	a := f.start(2)[0]
	f.check(os.WriteFile(a.beside("secret.db-journal").db, nil, 0o600))
	f.host().awaitStatus("secret.db is not replicated, because it is encrypted")
	f.host().run(3, "Failover: not ready", "status", f.url)
}

// isSQLiteBefore compares a version such as 3.40.1 with the numbers of another.
func isSQLiteBefore(t *testing.T, version string, other ...int) bool {
	t.Helper()
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil {
		t.Fatalf("read the SQLite version %q: %v", version, err)
	}
	return slices.Compare([]int{major, minor, patch}, other) < 0
}

// SQLite before 3.50.2 commits this transaction with frames that have no salt and no checksum.
func TestCommitWithoutChecksumsReachesTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	const broken = `BEGIN IMMEDIATE; SAVEPOINT s; UPDATE accounts SET balance = balance + 1; UPDATE accounts SET balance = balance + 1 WHERE id >= 20;
		ROLLBACK TO s; RELEASE s; INSERT INTO t (value) VALUES ('broken'); COMMIT;`
	driver, env := driverNamed(t, "python")
	for _, hosts := range []int{1, 2} {
		t.Run(fmt.Sprint(hosts, " hosts"), func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db")
			var first *teller
			f.env, f.command = env, func(h *host) string {
				c := &teller{requests: f.namedPipe(), answers: f.namedPipe()}
				c.lines = bufio.NewReader(c.answers)
				if first == nil {
					first = c
				}
				return fmt.Sprintf("exec %s '%s' <'%s' >'%s'", driver, h.db, c.requests.Name(), c.answers.Name())
			}
			a := f.startLarge(hosts, 0)[0]
			f.check(first.send(fmt.Sprintf(bankSettings+bankSchema, "FULL", bankAccounts)))
			if version := a.firstValue("SELECT version FROM driver"); !isSQLiteBefore(t, version, 3, 50, 2) {
				testenv.SkipMissing(t, "old-sqlite", "Debian's Python has SQLite "+version)
			}
			f.check(first.send(broken))
			f.check(first.send("INSERT INTO t (value) VALUES ('later')"))
			a.logged("without a valid checksum")
			a.run(0, "", "sync", a.db)
			f.restored().has("broken later ")
			if hosts > 1 {
				f.ready()
				a.refuseUploads()
				f.check(first.send("INSERT INTO t (value) VALUES ('last')"))
				f.powerCut(a)
				f.primary(a).has("broken later last ")
			}
		})
	}
}
