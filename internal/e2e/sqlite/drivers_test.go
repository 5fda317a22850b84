package sqlite

import (
	"bufio"
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// sqliteDriver is a program that takes the path of a database as its last argument. It runs each line of its
// input as SQL on one connection, and prints "ok" or the error.
type sqliteDriver struct {
	name    string
	command []string
}

// sqliteDrivers returns the programs of testdata/drivers, and the environment that they need.
func sqliteDrivers(t *testing.T) (drivers []sqliteDriver, env []string) {
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	sources := filepath.Join(here, "testdata/drivers")
	installed := cmp.Or(os.Getenv("HOLDFAST_SQLITE_DRIVERS"), filepath.Join(here, "../../../.tools/sqlite-drivers"))
	script := filepath.Join(sources, "driver.js")
	drivers = []sqliteDriver{
		{"python", []string{"/usr/bin/python3", filepath.Join(sources, "driver.py")}},
		{"ruby", []string{"/usr/bin/ruby", filepath.Join(sources, "driver.rb")}},
		{"node", []string{"node", script, "node:sqlite"}},
		{"better-sqlite3-13.2", []string{"node", script, "better-sqlite3-13.2"}},
		{"better-sqlite3", []string{"node", script, "better-sqlite3"}},
		{"libsql", []string{"node", script, "libsql"}},
		{"bun", []string{filepath.Join(installed, "bun"), script, "bun:sqlite"}},
		{"mattn", []string{filepath.Join(installed, "mattn")}},
		{"ncruces", []string{filepath.Join(installed, "ncruces")}},
		{"modernc", []string{filepath.Join(installed, "modernc")}},
	}
	// Ruby needs the locale for the hosts' paths. DO_NOT_TRACK turns Bun's crash reports off.
	return drivers, []string{"NODE_PATH=" + filepath.Join(installed, "node_modules"), "LANG=C.UTF-8", "DO_NOT_TRACK=1"}
}

// shellCommand returns the command without its last argument, or skips the test if the driver does not start.
func (d sqliteDriver) shellCommand(t *testing.T, env []string) string {
	t.Helper()
	probe := exec.CommandContext(t.Context(), d.command[0], d.command[1:]...)
	command := "'" + strings.Join(append([]string{probe.Path}, d.command[1:]...), "' '") + "'"
	probe.Args, probe.Env = append(probe.Args, ":memory:"), env
	if out, err := probe.CombinedOutput(); err != nil {
		testenv.SkipMissing(t, "sqlite-drivers", fmt.Sprintf("run `scripts/deps sqlite-drivers`; %s fails with %v: %s", d.name, err, out))
	}
	return command
}

// The bank's workload. Each of its 50 accounts fills a page, and the table t has a row for each commit.
const (
	bankAccounts = 50
	bankTotal    = bankAccounts * 1000

	bankSettings = "PRAGMA busy_timeout=20000; PRAGMA journal_mode=WAL; PRAGMA cache_size=10; PRAGMA synchronous=%s;"
	bankSchema   = "BEGIN IMMEDIATE; " + schema + `
		CREATE TABLE driver AS SELECT sqlite_version() AS version;
		CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, padding BLOB);
		WITH RECURSIVE ids (id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM ids WHERE id + 1 < %d)
			INSERT INTO accounts SELECT id, 1000, randomblob(3000) FROM ids;
		COMMIT;`
	bankTransfer = `BEGIN IMMEDIATE; %s
		UPDATE accounts SET balance = balance - 1 WHERE id = %d;
		UPDATE accounts SET balance = balance + 1 WHERE id = %d;
		INSERT INTO t (value) VALUES ('%s');
		COMMIT;`

	// Each rollback would change the total if any of it stayed. The large one has spilled into the WAL.
	bankSmallRollback = "BEGIN IMMEDIATE; UPDATE accounts SET balance = balance + 1 WHERE id = 0; ROLLBACK;"
	bankLargeRollback = "BEGIN IMMEDIATE; UPDATE accounts SET balance = balance + 1; ROLLBACK;"

	// bankSpill spills every account, overwrites those frames, and rolls back a savepoint that has spilled too.
	// The first overwrite precedes the savepoint. Otherwise SQLite before 3.50.2 can commit frames without
	// checksums, which Litestream cannot read.
	bankSpill = `
		UPDATE accounts SET balance = balance + 7, padding = randomblob(3000);
		UPDATE accounts SET balance = balance - 7;
		SAVEPOINT undone;
		INSERT INTO accounts SELECT NULL, balance, padding FROM accounts;
		UPDATE accounts SET balance = balance + 1;
		ROLLBACK TO undone;
		RELEASE undone;`
)

// bank is a fleet whose application is a driver. The test sends it the workload.
type bank struct {
	pause sync.RWMutex // while it is locked, each teller stops after its next commit
	*fleet
	tellers map[*host]*teller // of each host's latest launch
}

func (f *fleet) bank(driver string) *bank {
	b := &bank{fleet: f, tellers: map[*host]*teller{}}
	seed, launches := testenv.FirstSeed(f, 1), 0
	f.command = func(h *host) string {
		launches++
		teller := b.startTeller(h, launches, seed)
		b.tellers[h] = teller
		return fmt.Sprintf("exec %s '%s' <'%s' >'%s'", driver, h.db, teller.requests.Name(), teller.answers.Name())
	}
	return b
}

// teller sends the workload to the driver of one launch of holdfast. It waits while that host is a standby.
type teller struct {
	launch            int      // counts from 1 over all hosts
	requests, answers *os.File // named pipes
	lines             *bufio.Reader
	failure           chan error // receives the error that has ended the work
}

func (b *bank) startTeller(h *host, launch int, seed uint64) *teller {
	var running sync.WaitGroup
	b.Cleanup(running.Wait) // after the files are closed
	ledger, err := os.OpenFile(b.log, os.O_APPEND|os.O_WRONLY, 0)
	b.check(err)
	b.Cleanup(func() { _ = ledger.Close() })
	c := &teller{launch: launch, requests: b.namedPipe(), answers: b.namedPipe(), failure: make(chan error, 1)}
	c.lines = bufio.NewReader(c.answers)
	running.Go(func() {
		c.failure <- c.work(rand.New(rand.NewPCG(seed, uint64(launch))), func(value string) error {
			_, err := fmt.Fprintln(ledger, time.Now().UnixNano(), launch, value, h.address)
			b.pause.RLock()
			defer b.pause.RUnlock()
			return err
		})
	})
	return c
}

// namedPipe opens both ends, so that it need not wait for the driver.
func (s *site) namedPipe() *os.File {
	path := filepath.Join(s.TempDir(), "pipe")
	s.check(syscall.Mkfifo(path, 0o600))
	pipe, err := os.OpenFile(path, os.O_RDWR, 0)
	s.check(err)
	s.Cleanup(func() { _ = pipe.Close() })
	return pipe
}

// send returns nil once the driver has acknowledged the statements.
func (c *teller) send(statements string) error {
	line := strings.Join(strings.Fields(statements), " ")
	if _, err := fmt.Fprintln(c.requests, line); err != nil {
		return fmt.Errorf("send statements: %w", err)
	}
	answer, err := c.lines.ReadString('\n')
	if err != nil {
		return fmt.Errorf("read the answer: %w", err)
	}
	if answer != "ok\n" {
		return fmt.Errorf("the driver answered %q to %s", answer, line)
	}
	return nil
}

// work runs the workload until the first error, and calls record for each acknowledged commit.
func (c *teller) work(random *rand.Rand, record func(value string) error) error {
	setup := fmt.Sprintf(bankSettings, []string{"FULL", "NORMAL"}[c.launch%2])
	if c.launch == 1 {
		setup += fmt.Sprintf(bankSchema, bankAccounts)
	}
	if err := c.send(setup); err != nil {
		return err
	}
	for i := 0; ; i++ {
		var rollback, spill string
		switch random.IntN(50) {
		case 0:
			spill = bankSpill
		case 1:
			rollback = bankLargeRollback
		case 2, 3, 4, 5:
			rollback = bankSmallRollback
		}
		accounts, value := random.Perm(bankAccounts), fmt.Sprintf("%d/%d", c.launch, i)
		if err := c.send(rollback + fmt.Sprintf(bankTransfer, spill, accounts[0], accounts[1], value)); err != nil {
			return err
		}
		if err := record(value); err != nil {
			return fmt.Errorf("record a commit: %w", err)
		}
		time.Sleep(loadPause)
	}
}

// requireWorking fails the test if the host's driver has answered with an error.
func (b *bank) requireWorking(h *host) {
	b.Helper()
	select {
	case err := <-b.tellers[h].failure:
		b.Fatalf("without a fault, %v", err)
	default:
	}
}

// walGeneration returns the first salt in the header of the host's WAL, which changes when SQLite reuses the file.
func (h *host) walGeneration() (salt [4]byte) {
	h.Helper()
	wal, err := os.Open(h.db + "-wal")
	h.check(err)
	defer wal.Close()
	h.await("a WAL header", func() bool {
		_, err := wal.ReadAt(salt[:], 16)
		return err == nil
	})
	return salt
}

// workWhileReady lets the application work until SQLite has reused its WAL, and for some commits after that.
// Failover must be ready throughout.
func (b *bank) workWhileReady(primary *host) {
	b.Helper()
	const ready = `"failover_ready":true`
	primary.answers("/health", http.StatusOK, ready)
	giveUps := strings.Count(primary.output(), givesUpLog)
	// It polls /health, because one call of status takes seconds.
	workUntil := func(what string, done func() bool) {
		b.Helper()
		b.await(what, func() bool {
			b.requireWorking(primary)
			_, health := primary.get("/health")
			gaveUp := strings.Count(primary.output(), givesUpLog) > giveUps
			if gaveUp || !strings.Contains(health, ready) {
				b.Fatalf("failover stopped being ready without a fault\nreason in status: %q\nstandby given up: %t\n/health: %s",
					b.host().status().FailoverReason, gaveUp, health)
			}
			return done()
		})
	}
	commitMore := func(n int) {
		b.Helper()
		want := len(b.commits()) + n
		workUntil(fmt.Sprint(n, " commits"), func() bool { return len(b.commits()) >= want })
	}
	commitMore(20)
	first := primary.walGeneration()
	workUntil("SQLite to reuse its WAL", func() bool { return primary.walGeneration() != first })
	if s := b.host().status(); !s.FailoverReady {
		b.Fatalf("failover stopped being ready without a fault\nreason in status: %q", s.FailoverReason)
	}
	commitMore(50)
}

// takesOver waits until the standby is the primary. Its first attempt must succeed.
func (h *host) takesOver() {
	h.Helper()
	h.await("the promotion of the standby", func() bool {
		if _, rest, failed := strings.Cut(h.output(), `msg="promotion failed"`); failed {
			reason, _, _ := strings.Cut(rest, "\n")
			h.Fatal("the promotion failed:" + reason)
		}
		return h.isPrimary()
	})
}

// firstValue returns the first value of a query's result, or the error's text.
func (h *host) firstValue(query string) (value string) {
	db := h.open("ro")
	defer func() { _ = db.Close() }()
	if err := db.QueryRowContext(h.Context(), query).Scan(&value); err != nil {
		return err.Error()
	}
	return value
}

// audit requires that the host's file has every acknowledged commit and the right total, and is intact.
// It reports all three before it ends the test.
func (b *bank) audit(what string, h *host) {
	b.Helper()
	commits := b.commits()
	if lost := h.lacks(commits); len(lost) > 0 {
		b.Errorf("%s lacks %d of %d acknowledged commits, first %s", what, len(lost), len(commits), lost[0].value)
	}
	if total := h.firstValue("SELECT sum(balance) FROM accounts"); total != fmt.Sprint(bankTotal) {
		b.Errorf("%s has a total of %s, want %d", what, total, bankTotal)
	}
	if verdict := h.firstValue("PRAGMA integrity_check(3)"); verdict != "ok" {
		b.Errorf("%s is corrupt: %s", what, verdict)
	}
	if b.Failed() {
		b.FailNow()
	}
}

// Drivers bring their own SQLite, and versions differ in how they write the WAL. The two hosts are killed in turn.
func TestDriversLoseNoCommit(t *testing.T) {
	testenv.SkipUnlessLong(t)
	drivers, env := sqliteDrivers(t)
	for _, driver := range drivers {
		t.Run(driver.name, func(t *testing.T) {
			command := driver.shellCommand(t, env)
			b := onS3(t, s3test.Start).fleet("app.db").bank(command)
			b.env, b.flags = env, []string{"--interval", "2s"}
			hosts := b.start(2)
			primary, standby := hosts[0], hosts[1]
			b.await("the first commit", func() bool {
				b.requireWorking(primary)
				return len(b.commits()) > 0
			})
			t.Log("SQLite", primary.firstValue("SELECT version FROM driver"))

			for round := range testenv.Rounds(1, 10) {
				if round > 0 {
					b.reboot(standby)
					standby.wire.repair()
					standby.reconnect()
					b.launch(standby)
					b.ready()
				}
				b.workWhileReady(primary)
				b.dieInSilence(primary)
				standby.takesOver()
				primary, standby = standby, primary
				b.audit(fmt.Sprint("the primary after kill ", round+1), primary)
				t.Logf("kill %d: all %d commits so far are kept", round+1, len(b.commits()))
			}

			b.commitsMore(20)
			b.requireWorking(primary)
			primary.stop()
			b.audit("a restore from the bucket", b.restored())
		})
	}
}
