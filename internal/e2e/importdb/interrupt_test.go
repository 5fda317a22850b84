package importdb_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// atStep calls act as soon as the primary logs a step that begins with this text. The result waits
// for that. act runs on another goroutine.
func (m *move) atStep(step string, act func()) (await func()) {
	f, err := os.Open(m.Primary().LogFile())
	must(m.t, err)
	_, err = f.Seek(0, io.SeekEnd)
	must(m.t, err)
	seen := make(chan bool, 1)
	go func() {
		defer f.Close()
		log := ""
		for deadline := time.Now().Add(clustertest.Timeout); time.Now().Before(deadline); time.Sleep(200 * time.Microsecond) {
			more, _ := io.ReadAll(f)
			log += strings.ReplaceAll(string(more), `"`, "")
			if strings.Contains(log, "import step="+step) {
				act()
				seen <- true
				return
			}
		}
		seen <- false
	}()
	return func() {
		m.t.Helper()
		if !<-seen {
			m.t.Fatalf("the import did not reach the step %q", step)
		}
	}
}

// requireBackoff counts the logins that a failing subscription causes while it fails three more times.
func requireBackoff(m *move) {
	failures := func() int { return strings.Count(readFile(m.t, m.Primary().LogFile()), "import replication stopped") }
	logins := func() int {
		return strings.Count(readFile(m.t, filepath.Join(m.source.dir, "log")), "connection authorized: user=owner")
	}
	began, failuresBefore, loginsBefore := time.Now(), failures(), logins()
	m.Eventually("more attempts", func() error {
		if n := failures() - failuresBefore; n < 2 {
			return fmt.Errorf("%d so far", n)
		}
		return nil
	})
	if n, took := logins()-loginsBefore, time.Since(began); n > 3 || took < time.Second {
		m.t.Errorf("%d logins at the source in %s", n, took)
	}
}

var (
	copySteps = []string{"creating the database", "creating the publication", "creating the slot", "dumping", "restoring the schema", "copying the rows",
		"restoring indexes", "gathering statistics", "subscribing"}
	// The import may or may not complete after these.
	cutoverSteps = []string{"checking the source", "comparing", "rehearsing", "recording the cutover", "closing the source", "ending the source's sessions",
		"waiting for the last write", "comparing the schemas", "copying what is not replicated", "confirming", "opening the target",
		"dropping the subscription", "dropping the slot"}
)

// fault happens at a step. heal runs afterwards, on the test's goroutine.
type fault struct {
	name   string
	inject func(m *move, primary *clustertest.Node)
	heal   func(m *move, primary *clustertest.Node)
}

var faults = []fault{
	{"failover", func(_ *move, n *clustertest.Node) { n.Kill() }, func(m *move, n *clustertest.Node) {
		m.Primary()
		n.Start()
	}},
	{"agent killed", func(_ *move, n *clustertest.Node) { n.SignalAgent(syscall.SIGKILL) }, func(_ *move, n *clustertest.Node) {
		for n.Running() {
			time.Sleep(time.Millisecond)
		}
		n.Start()
	}},
	{"source crash", func(m *move, _ *clustertest.Node) { m.source.stop("immediate") }, func(m *move, _ *clustertest.Node) {
		m.source.start()
		m.source.admin("shop", "BEGIN READ WRITE; INSERT INTO sessions VALUES (1, 0) ON CONFLICT DO NOTHING; COMMIT") // the crash emptied it
	}},
}

// TestInterruptedAtEveryStep injects each fault at each step. One side must end up open, never both,
// and the command must not claim otherwise.
func TestInterruptedAtEveryStep(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, f := range faults {
		t.Run(f.name+" in the copy", func(t *testing.T) {
			m := newMove(t, 0)
			for _, step := range copySteps {
				primary := m.Primary()
				injected := m.atStep(step, func() { f.inject(m, primary) })
				started := m.run(m.Standbys()[0], m.startArgs()...)
				injected()
				f.heal(m, primary)
				m.AwaitHealthy()
				if started.Code != 0 { // the fault came before the reply
					m.expect(0, m.startArgs())
				}
				t.Logf("%s: started over: %q", step, m.awaitReady().Restarted)
				m.expect(0, cutover)
				m.requireMoved("shop")
				m.goBack("shop")
			}
		})
		t.Run(f.name+" in the cutover", func(t *testing.T) {
			m := newMove(t, 0)
			m.expect(0, m.startArgs())
			for _, step := range cutoverSteps {
				if m.interruptCutover(f, step) {
					m.goBack("shop")
					m.expect(0, m.startArgs())
				}
			}
			m.awaitReady()
			m.expect(0, cutover)
			m.requireMoved("shop")
		})
	}
}

func (m *move) interruptCutover(f fault, step string) (opened bool) {
	m.awaitReady()
	primary, standby := m.Primary(), m.Standbys()[0]
	injected := m.atStep(step, func() { f.inject(m, primary) })
	result := make(chan clustertest.Result, 1)
	go func() { result <- m.run(standby, cutover...) }()
	injected()
	f.heal(m, primary)
	r := <-result
	m.AwaitHealthy()
	s := m.await("a side to open", func(s pgimport.Status) bool { return s.Ready || s.Phase == pgimport.PhaseDone })
	m.t.Logf("%s: exit code %d, phase %s", step, r.Code, s.Phase)
	if opened = s.Phase == pgimport.PhaseDone; opened != (r.Code == 0) || s.Restarted != "" {
		m.t.Fatalf("after a fault while %s, status is %+v, and the command said: %s", step, s, r)
	}
	if !opened {
		m.awaitWrites()
		if limit := m.Primary().Exec("postgres", "SELECT datconnlimit FROM pg_database WHERE datname = 'shop'"); limit != "0" {
			m.t.Fatalf("both sides are open after a fault while %s", step)
		}
		return false
	}
	if f.name == "source crash" { // recovery has moved its sequences past the values that were handed out
		for sequence, column := range map[string]string{"orders_id_seq": "id", "tickets": "amount"} {
			last := m.Primary().Exec("shop", "SELECT last_value FROM "+sequence)
			if m.source.admin("shop", "SELECT "+last+" BETWEEN (SELECT max("+column+") FROM orders WHERE id > 500) AND last_value FROM "+sequence) != "t" {
				m.t.Errorf("the target's %s is at %s", sequence, last)
			}
			m.source.admin("shop", "BEGIN READ WRITE; SELECT setval('"+sequence+"', "+last+"); COMMIT")
		}
	}
	// A crash of either side empties unlogged tables.
	for _, dsn := range []string{m.source.adminDSN("shop"), m.Primary().SuperuserDSN("shop")} {
		mustQuery(m.t, dsn, "BEGIN READ WRITE; UPDATE sessions SET hits = 0; INSERT INTO sessions VALUES (1, 0) ON CONFLICT DO NOTHING; COMMIT")
	}
	m.requireMoved("shop")
	return true
}

// TestCommandInterrupted: a command that is gone must leave the source open or the cutover complete.
func TestCommandInterrupted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		for _, step := range []string{"comparing", "rehearsing", "ending the source's sessions"} {
			m.awaitReady()
			cmd := exec.CommandContext(t.Context(), m.Binary, slices.Concat([]string{"import"}, cutover, []string{"--config", m.Standbys()[0].ConfigFile()})...)
			reached := m.atStep(step, func() {})
			must(t, cmd.Start())
			reached()
			must(t, cmd.Process.Signal(signal))
			_ = cmd.Wait()
			s := m.await("the end of the job", func(s pgimport.Status) bool { return s.Ready && s.Step == "" || s.Phase == pgimport.PhaseDone })
			t.Logf("%s while %s: exit code %d, phase %s", signal, step, cmd.ProcessState.ExitCode(), s.Phase)
			if s.Phase != pgimport.PhaseDone {
				m.awaitWrites()
				continue
			}
			if step == "comparing" {
				t.Error("writes were stopped without the command")
			}
			m.requireMoved("shop")
			m.goBack("shop")
			m.expect(0, m.startArgs())
		}
	}
}

// TestFailoverWithStalledStandbys: the primary applies rows that no standby gets, and then dies.
// A subscription that talks to the source directly loses them.
func TestFailoverWithStalledStandbys(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	for range 3 {
		m.awaitReady()
		primary := m.Primary()
		var senders []int
		pids, err := primary.Query("postgres", "SELECT pid FROM pg_stat_replication")
		must(t, err)
		for _, text := range pids {
			var pid int
			_, _ = fmt.Sscan(text, &pid)
			senders = append(senders, pid)
			must(t, syscall.Kill(pid, syscall.SIGSTOP))
		}
		count := "SELECT count(*) FROM ledger"
		stalledAt := primary.Exec("shop", count)
		m.awaitWrites()
		primary.Exec("postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_subscription")
		m.awaitWrites()
		t.Logf("%d senders stalled at %s rows; the primary dies with %s", len(senders), stalledAt, primary.Exec("shop", count))
		primary.Kill()
		m.Primary()
		primary.Start()
		m.AwaitHealthy()
	}
	if s := m.awaitReady(); s.Restarted != "" {
		t.Errorf("the import started over: %s", s.Restarted)
	}
	m.requireUndisturbed()
	m.expect(0, cutover)
	m.requireMoved("shop")
}

// TestStartsOver: a slot that is gone or ahead of the target must never be used.
func TestStartsOver(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	for reason, sabotage := range map[string]string{
		"no longer has the replication slot": "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots",
		"holds changes only up to":           "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots",
	} {
		m.awaitReady()
		m.source.admin("postgres", "ALTER ROLE owner NOLOGIN", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'owner'")
		m.await("an error", func(s pgimport.Status) bool { return !s.Ready && strings.Contains(s.Error, "not permitted to log in") })
		m.awaitWrites()
		m.source.admin("shop", sabotage, "ALTER ROLE owner LOGIN")
		m.await(reason, func(s pgimport.Status) bool { return strings.Contains(s.Restarted, reason) })
	}
	m.awaitReady()
	m.requireUndisturbed()
	m.expect(0, cutover)
	m.requireMoved("shop")
}

func TestRestarts(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	for _, restart := range []func(){
		func() { m.Primary().MustRun("restart") },
		func() { m.Primary().MustRun("switchover") },
		func() {
			m.source.stop("fast") // it waits until the import has confirmed everything
			m.awaitAlarm("import-failing", true)
			m.source.start()
		},
		func() {
			m.source.admin("postgres", "ALTER ROLE owner PASSWORD 'other'", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'owner'")
			m.await("an error", func(s pgimport.Status) bool { return strings.Contains(s.Error, "password authentication failed") })
			cmd := exec.CommandContext(context.Background(), m.Binary, "import", "start", "-", "--config", m.Primary().ConfigFile())
			cmd.Stdin = strings.NewReader(m.source.loginDSN("owner", "other"))
			must(t, cmd.Run())
		},
	} {
		m.awaitReady()
		restart()
		m.AwaitHealthy()
		m.awaitWrites()
	}
	if s := m.awaitReady(); s.Restarted != "" {
		t.Errorf("the import started over: %s", s.Restarted)
	}
	m.expect(0, cutover)
	m.requireMoved("shop")
}
