package proxy

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/drivertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestPlannedChangesGiveNoError runs 40 clients of five drivers, half of which reconnect for each
// transaction, through 20 switchovers, a rolling restart, a restart in place and a host shutdown.
func TestPlannedChangesGiveNoError(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	p := c.StartProxy(c.IssueProxy("web"), "--pool")
	mustQuery(t, mustConnect(t, p.Listen, ""), drivertest.CreateTable)
	load := drivertest.Start(t, drivertest.Options{Clients: 8, Pause: 400 * time.Millisecond, Password: clustertest.AppPassword,
		DSN: func(form string) string { return c.Nodes[0].MustRun("dsn", "--proxy", "--for", form) }})
	for range 20 {
		if warnings := switchover(c); warnings != "" {
			t.Error(warnings)
		}
		load.AwaitWrites()
	}
	c.AwaitHealthy()
	c.Nodes[0].MustRun("restart", "--rolling")
	load.AwaitWrites()
	c.Eventually("a restart in place", func() error {
		if r := c.Primary().Run("restart"); r.Code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
	load.AwaitWrites()
	c.Node(c.AwaitHealthy().Primary).MustRun("node", "stop")
	load.AwaitWrites()
	failures := load.Verify(func() ([]string, error) { return c.Primary().Query(clustertest.AppUser, drivertest.SelectIDs) })
	if len(failures) > 0 {
		t.Errorf("%d errors:\n%s", len(failures), strings.Join(failures[:min(20, len(failures))], "\n"))
	}
}

func TestClusterStopDrains(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	p := c.StartProxy(c.IssueProxy("web"), "--pool")
	c.Await("the proxy in the status", func(s api.Status) bool { return len(s.Proxies) == 1 })
	open := mustConnect(t, p.Listen, "")
	mustQuery(t, open, "BEGIN; CREATE TABLE kept (id int)")
	var stopping sync.WaitGroup
	defer stopping.Wait()
	stopping.Go(func() {
		if r := c.Standbys()[0].Run("cluster", "stop", "--yes"); r.Code != 0 {
			t.Error(r)
		}
	})
	awaitMetric(c, p, "draining", "1")
	mustQuery(t, open, "COMMIT")
	stopping.Wait()
	c.Nodes[0].MustRun("cluster", "start")
	awaitValue(c, p.Listen, "", "SELECT count(*) FROM kept", "0")
}

// TestDrainIsBounded: neither a long transaction nor a frozen proxy stops a switchover.
func TestDrainIsBounded(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	p := c.StartProxy(c.IssueProxy("web"), "--pool")
	long := mustConnect(t, p.Listen, "")
	mustQuery(t, long, "BEGIN; CREATE TABLE never (id int)")
	before := c.AwaitHealthy()
	if r := c.Primary().Run("switchover", "--require-drain"); r.Code != 4 || !strings.Contains(r.Stderr, "still has transactions open") || c.AwaitHealthy().Epoch != before.Epoch {
		t.Errorf("--require-drain: %s", r)
	}
	mustQuery(t, long, "SELECT 1")
	awaitValue(c, p.Listen, "", "SELECT 1", "1")
	if warnings := switchover(c); !strings.Contains(warnings, "proxy web") {
		t.Errorf("warnings: %q", warnings)
	}
	if _, err := query(long, "COMMIT"); err == nil {
		t.Error("an interrupted transaction committed")
	}
	awaitValue(c, p.Listen, "", "SELECT to_regclass('never') IS NULL", "t")

	_ = p.Process.Signal(syscall.SIGSTOP)
	if warnings := switchover(c); !strings.Contains(warnings, "has not answered") {
		t.Errorf("warnings: %q", warnings)
	}
	c.Await("the proxy to be unreachable", func(s api.Status) bool { return len(s.Proxies) == 1 && !s.Proxies[0].Connected })
	_ = p.Process.Signal(syscall.SIGCONT)
	awaitValue(c, p.Listen, "", "SELECT pg_is_in_recovery()", "f")

	_ = p.Process.Kill()
	p.Wait()
	p.Start()
	p.AwaitHealthy()
	if code := p.Stop(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	c.Await("no proxy in the status", func(s api.Status) bool { return len(s.Proxies) == 0 })
}

// TestSessionsOutliveTheAgents stops every agent while Postgres keeps running.
func TestSessionsOutliveTheAgents(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.New(t, clustertest.Patient)
	for _, n := range c.Nodes {
		n.Env = []string{node.UnguardedEnv + "=yes"}
	}
	c.Bootstrap()
	p := c.StartProxy(c.Nodes[1].ConfigFile())
	session := mustConnect(t, p.Listen, "")
	for _, n := range c.Nodes {
		n.StopAgent()
	}
	c.Eventually("an unready proxy", func() error {
		if _, err := p.Get("/ready"); err == nil {
			return errors.New("it is ready")
		}
		return nil
	})
	time.Sleep(2 * protocol.Timeout)
	mustQuery(t, session, "CREATE TABLE t (id int)")
	awaitValue(c, p.Listen, "", "SELECT count(*) FROM t", "0")
	if _, err := p.Get("/health"); err == nil {
		t.Error("a proxy that would miss a failover is healthy")
	}
}

// TestReadPort: it leaves a lagging standby for the other, and both for the primary.
func TestReadPort(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	read := c.Address()
	c.StartProxy(c.IssueProxy("web"), "--read-listen", read, "--max-lag", "1MB")
	const where = "SELECT host(inet_server_addr())"
	awaitValue(c, read, "", "SELECT pg_is_in_recovery()", "t")
	session := mustConnect(t, read, "")
	standbys, primary := c.Standbys(), c.Primary()
	if mustQuery(t, session, where) != standbys[0].Host {
		standbys[0], standbys[1] = standbys[1], standbys[0]
	}
	idle, report, reported := mustConnect(t, read, ""), mustConnect(t, read, ""), make(chan error, 1)
	go func() {
		const untilResumed = `DO $$ BEGIN
			WHILE NOT pg_is_wal_replay_paused() LOOP PERFORM pg_sleep(0.1); END LOOP;
			WHILE pg_is_wal_replay_paused() LOOP PERFORM pg_sleep(0.1); END LOOP; END $$`
		_, err := report.Exec(t.Context(), untilResumed).ReadAll()
		reported <- err
	}()
	cursor := mustConnect(t, read, "")
	mustQuery(t, cursor, "BEGIN; DECLARE rows CURSOR FOR SELECT generate_series(1, 9); FETCH rows")
	held := mustConnect(t, read, "")
	mustQuery(t, held, "DECLARE rows CURSOR WITH HOLD FOR SELECT generate_series(1, 100000); FETCH rows")
	for i, next := range []*clustertest.Node{standbys[1], primary} {
		mustQuery(t, held, "FETCH rows")
		standbys[i].Exec("postgres", "SELECT pg_wal_replay_pause()")
		primary.Exec("app", fmt.Sprintf("CREATE TABLE t%d AS SELECT generate_series(1, 100000)", i))
		awaitValue(c, read, "", where, next.Host)
	}
	c.Eventually("the end of the session on the lagging standby", func() error {
		mustQuery(t, held, "FETCH rows")
		if _, err := query(session, "SELECT 1"); err == nil {
			return errors.New("it is open")
		}
		return nil
	})
	expect(t, cursor, "FETCH rows", "2")
	mustQuery(t, held, "FETCH rows")
	standbys[0].Exec("postgres", "SELECT pg_wal_replay_resume()")
	if err := <-reported; err != nil {
		t.Errorf("the statement that ran while its standby lagged: %v", err)
	}
	awaitValue(c, read, "", where, standbys[0].Host)
	if _, err := query(idle, "SELECT 1"); err != nil {
		t.Errorf("the session that was idle while its standby lagged: %v", err)
	}
}

// TestFollowsMembership replaces the only member that the proxy's file names.
func TestFollowsMembership(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	file, first := c.IssueProxy("web"), c.Node("a")
	text, _ := os.ReadFile(file)
	for _, n := range c.Nodes[1:] {
		text = []byte(strings.Replace(string(text), fmt.Sprintf("  - %q\n", net.JoinHostPort(n.Host, fmt.Sprint(c.AgentPort))), "", 1))
	}
	if err := os.WriteFile(file, text, 0o600); err != nil || strings.Count(string(text), "  - ") != 1 {
		t.Fatalf("%v\n%s", err, text)
	}
	p := c.StartProxy(file)
	own := c.StartProxy(first.ConfigFile())
	joined := c.AddNode("d")
	c.StartJoin("d")
	c.AwaitMembers("a", "b", "c", "d")
	c.Node("b").MustRun("cluster", "leave", "a", "--yes")
	if code := own.Wait(); code != 4 {
		t.Errorf("a proxy with a removed member's certificate exited with %d", code)
	}
	first.Kill()
	c.Eventually("a switchover to d", func() error {
		if c.Primary() != joined {
			return errors.New(joined.Run("switchover", "d").String())
		}
		return nil
	})
	const where = "SELECT host(inet_server_addr())"
	awaitValue(c, p.Listen, "", where, joined.Host)
	p.Stop()
	p.Start()
	awaitValue(c, p.Listen, "", where, joined.Host)
}

// TestRoleLimitAndEarlyClients: a credential's --role limits the pooler, and a client that comes
// before the roles are known is held, not told that its password is wrong.
func TestRoleLimitAndEarlyClients(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	primary, file := c.Primary(), c.IssueProxy("web", "--role", "app")
	primary.Exec("postgres", "CREATE ROLE other LOGIN PASSWORD '"+clustertest.AppPassword+"'")
	primary.MustRun("fence", primary.Name, "--yes")
	p := c.NewProxy(file, "--pool")
	c.Eventually("the proxy", func() error { _, err := p.Get("/live"); return err })
	early := make(chan error, 1)
	go func() { _, err := once(p.Listen, "", "SELECT 1"); early <- err }()
	c.Await("a waiting client", func(s api.Status) bool { return len(s.Proxies) == 1 && s.Proxies[0].Waiting == 1 })
	primary.MustRun("unfence", primary.Name)
	if err := <-early; err != nil {
		t.Error(err)
	}
	if _, err := once(p.Listen, "user=other", "SELECT 1"); err == nil {
		t.Error("a role outside the credential logged in")
	}
}

// TestPooledRefusals: garbage, idle, excess and unserved clients of the pooled port all get an end.
func TestPooledRefusals(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: clustertest.Patient.InitFlags})
	p := c.StartProxy(c.IssueProxy("web"), "--pool", "--hold-timeout", "4s", "--max-connections", "3")
	for _, text := range []string{"GET / HTTP/1.1\r\n\r\n", ""} {
		conn, err := net.Dial("tcp", p.Listen)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = conn.Write([]byte(text))
		_ = conn.SetDeadline(time.Now().Add(clustertest.Timeout))
		if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%q was not refused", text)
		}
		_ = conn.Close()
	}
	session := mustConnect(t, p.Listen, "")
	for i := 0; ; i++ {
		conn, err := connect(t.Context(), p.Listen, "")
		if err != nil && strings.Contains(err.Error(), "max_client_conn") {
			break
		} else if err != nil || i > 2 {
			t.Fatalf("client %d: %v", i+2, err)
		}
		defer conn.Close(t.Context()) //nolint:errcheck // a test's
	}
	c.Nodes[0].MustRun("fence", "a", "--yes")
	if _, err := query(session, "SELECT 1"); err == nil || !strings.Contains(err.Error(), "query_wait_timeout") {
		t.Errorf("without a primary: %v", err)
	}
}

// TestFrameworks connects with the configuration that `holdfast dsn` prints.
func TestFrameworks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Patient)
	c.StartProxy(c.IssueProxy("web"), "--pool", "--direct-listen", c.Address())
	const recovering = "SELECT pg_is_in_recovery()::text"
	for form, program := range map[string][]string{
		"sqlalchemy": {"/usr/bin/python3", "-c", "import sqlalchemy as s, sys\nprint(s.create_engine(sys.argv[1].strip()).connect().execute(s.text('" + recovering + "')).scalar())"},
		"asyncpg": {"/usr/bin/python3", "-c", "import asyncio, asyncpg, sys\nasync def main():\n" +
			"  print(await (await asyncpg.connect(sys.argv[1].strip(), statement_cache_size=0)).fetchval('" + recovering + "'))\nasyncio.run(main())"},
		"rails": {"ruby", "-ractive_record", "-rerb", "-ryaml", "-rjson", "-e",
			"ActiveRecord::Base.establish_connection(YAML.load(ERB.new(ARGV[0]).result)['production']); puts ActiveRecord::Base.connection.select_value('" + recovering + "')"},
	} {
		for _, flags := range [][]string{{"--proxy"}, {"--direct"}, {"--replica"}, nil} {
			t.Run(form+strings.Join(flags, ""), func(t *testing.T) {
				cmd := exec.Command(program[0], append(program[1:], c.Nodes[0].MustRun(append([]string{"dsn", "--for", form}, flags...)...))...)
				cmd.Env = append(os.Environ(), "PGPASSWORD="+clustertest.AppPassword)
				out, err := cmd.CombinedOutput()
				multiHost := len(flags) == 0 || flags[0] == "--replica"
				if errors.Is(err, exec.ErrNotFound) || strings.Contains(string(out), "ModuleNotFoundError") || strings.Contains(string(out), "LoadError") {
					testenv.SkipMissing(t, "drivers", "run `scripts/deps drivers`\n"+string(out))
				} else if form == "asyncpg" && multiHost && strings.Contains(string(out), "target_session_attrs") {
					testenv.SkipMissing(t, "asyncpg-0.28", "the installed version lacks target_session_attrs")
				}
				if want := fmt.Sprintln(multiHost && len(flags) > 0); !strings.HasSuffix(string(out), want) {
					t.Errorf("%v\n%s", err, out)
				}
			})
		}
	}
}
