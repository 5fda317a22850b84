package dba

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// drill is a cluster under load in which failover readiness is broken and restored.
type drill struct {
	*clustertest.Cluster
	t    *testing.T
	load *clustertest.Load
}

func startDrill(t *testing.T, prepare ...func(*drill)) *drill {
	t.Helper()
	d := &drill{Cluster: clustertest.New(t, clustertest.Options{}), t: t}
	for _, p := range prepare {
		p(d)
	}
	d.Bootstrap()
	d.load = d.StartLoad()
	d.awaitReady()
	return d
}

func (d *drill) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *drill) awaitReady() {
	d.t.Helper()
	d.AwaitHealthy()
	d.Await("failover readiness", func(s api.Status) bool { return s.FailoverReady && s.FailoverReason == "" })
}

func (d *drill) awaitNotReady(reason string) {
	d.t.Helper()
	d.t.Log(d.Await(reason, func(s api.Status) bool { return !s.FailoverReady && strings.Contains(s.FailoverReason, reason) }).FailoverReason)
}

// awaitAlarm waits for an alarm that contains text, or for it to clear if text is empty.
func (d *drill) awaitAlarm(n *clustertest.Node, kind alarm.Kind, text string) {
	d.t.Helper()
	d.Await(fmt.Sprintf("alarm %s %q on %s", kind, text, n.Name), func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool {
			return m.Node == n.Name && m.Answers && strings.Contains(m.Alarms[kind], text) && (text == "") == (m.Alarms[kind] == "")
		})
	})
}

func (d *drill) awaitValue(n *clustertest.Node, query, want string) {
	d.t.Helper()
	d.Eventually(query+" on "+n.Name, func() error {
		got, err := n.Query("postgres", query)
		if err == nil && got[0] != want {
			err = fmt.Errorf("got %s, want %s", got[0], want)
		}
		return err
	})
}

func (d *drill) expectFailure(n *clustertest.Node, text string, args ...string) {
	d.t.Helper()
	r := n.Run(args...)
	if r.Code == 0 || !strings.Contains(r.Stderr, text) {
		d.t.Errorf("holdfast %v should fail with %q", args, text)
	}
	d.t.Log(args, r)
}

// killPrimary requires that another node takes over, and returns the old primary.
func (d *drill) killPrimary() *clustertest.Node {
	d.t.Helper()
	old := d.Primary()
	old.Kill()
	d.Primary()
	d.load.AwaitWrites()
	return old
}

func (d *drill) appendLine(path, line string) (undo func()) {
	d.t.Helper()
	before, _ := os.ReadFile(path)
	d.must(os.WriteFile(path, []byte(string(before)+line+"\n"), 0o644))
	return func() { d.must(os.WriteFile(path, before, 0o644)) }
}

func TestStandbyObstacles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	primary, standby := d.Primary(), d.Standbys()[0]

	standby.StopAgent()
	d.awaitNotReady("the agent on " + standby.Name + " is unreachable")
	d.awaitAlarm(primary, "failover-not-ready", "unreachable")
	if text := primary.MustRun("status"); !strings.Contains(text, "Failover: NOT READY, no Raft majority") {
		t.Errorf("status:\n%s", text)
	}
	if _, text, _ := primary.Get("/metrics"); !strings.Contains(text, `holdfast_failover_ready{cluster="test",node="`+primary.Name+`"} 0`) {
		t.Errorf("metrics:\n%s", text)
	}
	standby.Start()
	d.awaitReady()
	d.awaitAlarm(primary, "failover-not-ready", "")

	standby.Exec("postgres", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'", "SELECT pg_reload_conf()")
	d.awaitValue(standby, "SELECT count(*) FROM pg_file_settings WHERE setting = '1h'", "0")
	d.awaitValue(standby, "SHOW recovery_min_apply_delay", "0")
	d.awaitReady()

	signal := filepath.Join(standby.DataDir(), "standby.signal")
	d.must(os.Remove(signal))
	d.Eventually("standby.signal", func() error { _, err := os.Stat(signal); return err })

	for _, n := range d.Standbys() {
		n.Exec("postgres", "SELECT pg_wal_replay_pause()")
		d.awaitNotReady(n.Name + ": WAL replay is paused")
	}
	for _, n := range d.Standbys() {
		d.must(os.Remove(filepath.Join(n.DataDir(), "standby.signal")))
	}
	d.killPrimary()
	d.load.Verify()
}

func TestInvalidConfiguration(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	primary, standby := d.Primary(), d.Standbys()[0]
	started := primary.Exec("postgres", "SELECT pg_postmaster_start_time()")
	for _, n := range d.Nodes {
		d.appendLine(filepath.Join(n.DataDir(), "postgresql.conf"), "include_if_exists = '../extra.conf'")
	}
	for _, c := range []struct{ file, line, want string }{
		{"postgresql.conf", "work_mem = 'x'", `invalid value for parameter "work_mem"`},
		{"postgresql.conf", "include 'absent.conf'", "absent.conf"},
		{"postgresql.auto.conf", "work_memm = 1", "work_memm"},
		{"postgresql.auto.conf", "max_connections = 5", "connections are reserved"},
		{"postgresql.auto.conf", "shared_preload_libraries = 'plpgsql, absent'", `"absent", which is not installed`},
		{"../extra.conf", "this is no setting", "syntax error"},
		{"pg_hba.conf", "hots all all all md5", "hots"},
	} {
		undoPrimary := d.appendLine(filepath.Join(primary.DataDir(), c.file), c.line)
		undoStandby := d.appendLine(filepath.Join(standby.DataDir(), c.file), c.line)
		d.expectFailure(primary, c.want, "node", "--check")
		d.expectFailure(standby, c.want, "restart")
		d.awaitAlarm(primary, "config-invalid", c.want)
		if c.file != "pg_hba.conf" { // Postgres does not read that one
			d.awaitNotReady(c.want)
		}
		undoPrimary()
		undoStandby()
	}
	d.awaitAlarm(primary, "config-invalid", "")
	d.awaitReady()
	primary.MustRun("node", "--check")
	d.awaitValue(primary, "SELECT pg_postmaster_start_time()", started)

	// Parsing does not find this error. The restart is refused, but a crash then meets it.
	undo := d.appendLine(filepath.Join(primary.DataDir(), "postgresql.auto.conf"), "ssl_ciphers = 'none-such'")
	d.expectFailure(primary, "could not set the", "restart")
	d.awaitValue(primary, "SELECT pg_postmaster_start_time()", started)
	postmaster, err := strconv.Atoi(primary.Exec("postgres", `SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)`))
	d.must(err)
	d.must(syscall.Kill(postmaster, syscall.SIGQUIT))
	d.awaitAlarm(primary, "start-failed", "cipher list")
	t.Log(primary.MustRun("status"))
	undo()
	d.awaitAlarm(primary, "start-failed", "")
	d.awaitReady()
	d.load.Verify()
}

func TestInaccessibleFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	standby := d.Standbys()[0]
	stray := filepath.Join(standby.DataDir(), "postgresql.conf.bak")
	d.must(os.WriteFile(stray, nil, 0))
	d.awaitAlarm(standby, "data-directory", "cannot read "+stray)
	d.awaitNotReady(stray)
	d.expectFailure(standby, stray, "node", "--check")
	d.expectFailure(standby, stray, "switchover", standby.Name)
	d.must(os.Remove(stray))
	for name, mode := range map[string]os.FileMode{".": 0o755, "pg_twophase": 0o500, "base/1/PG_VERSION": 0} {
		path := filepath.Join(standby.DataDir(), name)
		d.must(os.Chmod(path, mode))
		d.awaitNotReady(path + " ")
		d.must(os.Chmod(path, 0o700))
	}
	d.awaitAlarm(standby, "data-directory", "")
	d.awaitReady()
	d.load.Verify()
}

// An election cannot end without pg_waldump, which Postgres itself never needs.
func TestMissingWaldump(t *testing.T) {
	testenv.SkipUnlessLong(t)
	installed, err := postgres.FindBinDir(os.Getenv("HOLDFAST_PG_BINDIR"))
	if err != nil {
		t.Skip(err)
	}
	bin, err := os.MkdirTemp("", "holdfast-bin")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(bin) })
	t.Setenv("HOLDFAST_PG_BINDIR", bin)
	d := &drill{t: t}
	d.must(os.Chmod(bin, 0o755))
	link := func(name string) { d.must(os.Symlink(filepath.Join(installed, name), filepath.Join(bin, name))) }
	programs, err := os.ReadDir(installed)
	d.must(err)
	for _, p := range programs {
		if p.Name() != "pg_waldump" {
			link(p.Name())
		}
	}
	d.Cluster = clustertest.Start(t, clustertest.Options{})
	d.load = d.StartLoad()
	d.awaitNotReady("pg_waldump")
	d.expectFailure(d.Primary(), "pg_waldump", "switchover", "--yes")

	link("pg_waldump")
	d.awaitReady()
	d.killPrimary()
	d.load.Verify()
}
