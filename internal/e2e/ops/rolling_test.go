package ops

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestRollingRestartRaisesAndLowersLimits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	c.Node("a").MustRun("config", "set", "max_connections=60", "max_locks_per_transaction=128")
	c.AwaitHealthy()
	load := c.StartLoad()
	expectOutput(t, c.Node("b"), 0, "max_connections must be lowered on the primary first", "restart", "--rolling")
	expectSetting(t, "max_connections", "60", c.Nodes...)
	expectSetting(t, "max_locks_per_transaction", "128", c.Nodes...)
	load.Verify()

	c.Node("a").MustRun("config", "unset", "max_locks_per_transaction")
	expectOutput(t, c.Node("b"), 0, "complete", "restart", "--rolling", "--pending")
	expectSetting(t, "max_locks_per_transaction", "64", c.Nodes...)
	if log, _ := os.ReadFile(c.Node("c").LogFile()); strings.Contains(string(log), "reload-rejected") {
		t.Error("a removed setting that waits for a restart was reported as a rejected reload")
	}
}

func TestRollingRestartStops(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, withMemory)
	a, b := c.Node("a"), c.Node("b")
	load := c.StartLoad()
	others := func() string { return startTime(a) + startTime(c.Node("c")) }
	before := others()

	b.EditConfig(strings.NewReplacer(`shared_buffers: "64MB"`, `shared_buffers: "72MB"`).Replace)
	b.MustRun("config", "reload")
	damaged := filepath.Join(b.DataDir(), "pg_replslot", "damaged") // a reload refuses every setting that is known to fail
	if err := errors.Join(os.Mkdir(damaged, 0o755), os.Chmod(damaged, 0o777)); err != nil {
		t.Fatal(err)
	}
	if out := expectOutput(t, a, 2, "Not restarted: c, a.\nTo undo", "restart", "--rolling", "--timeout=5s"); !strings.Contains(out, "pg_replslot/damaged") {
		t.Error("the output lacks the error of Postgres")
	}
	if err := os.RemoveAll(damaged); err != nil {
		t.Fatal(err)
	}
	c.AwaitHealthy()

	cmd := exec.CommandContext(t.Context(), a.Binary, "restart", "--rolling", "--config", a.ConfigFile())
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if strings.Contains(lines.Text(), "b is running") {
			_ = cmd.Process.Kill()
		}
	}
	if err := cmd.Wait(); cmd.ProcessState.Exited() {
		t.Errorf("the restart was not interrupted: %v", err)
	}
	c.AwaitHealthy()
	if others() != before {
		t.Error("members after the failed or interrupted one were restarted")
	}
	load.Verify()
}

func TestRollingMinorUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	older, o := os.Getenv("HOLDFAST_PG_OLDER_BINDIR"), clustertest.Options{}
	if older == "" {
		older, o.BinDir = testenv.PinnedPostgres(t, 15), testenv.PostgresMajor(t, 15)
	}
	c := clustertest.New(t, o)
	if c.BinDir == older {
		testenv.SkipMissing(t, "two-minor-releases", "set HOLDFAST_PG_OLDER_BINDIR to an older one of the PostgreSQL under test")
	}
	bin := filepath.Join(c.Dir, "bin")
	install := func(from string) {
		_ = os.Remove(bin)
		if err := os.Symlink(from, bin); err != nil {
			t.Fatal(err)
		}
	}
	install(older)
	for _, n := range c.Nodes {
		n.EditConfig(strings.NewReplacer(c.BinDir, bin).Replace)
	}
	c.Bootstrap()
	load, a := c.StartLoad(), c.Node("a")
	before := a.Exec("postgres", "SHOW server_version_num")
	install(c.BinDir)
	expectOutput(t, a, 0, "pending restart for PostgreSQL", "config", "list")
	expectOutput(t, a, 0, "Switching over", "restart", "--rolling", "--pending")
	load.Verify()
	for _, n := range c.Nodes {
		if now := n.Exec("postgres", "SHOW server_version_num"); now <= before {
			t.Errorf("%s runs %s after an upgrade from %s", n.Name, now, before)
		}
	}
}

// TestReplacedServer installs the same version again, as a distribution's own fix does.
func TestReplacedServer(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.New(t, clustertest.Options{Nodes: []string{"a"}})
	// Postgres finds its other directories relative to its program.
	const copyServer = `mkdir -p "$2$1" && cp -s "$1"/* "$2$1" && cp --remove-destination "$1/postgres" "$1/initdb" "$2$1"
for dir in $("$1/pg_config" --sharedir --pkglibdir); do mkdir -p "$2${dir%/*}" && ln -s "$dir" "$2$dir"; done`
	const replaceServer = `cp "$1/postgres" "$2$1/new" && mv "$2$1/new" "$2$1/postgres"`
	run := func(script string) {
		if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh", c.BinDir, c.Dir).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	run(copyServer)
	a := c.Node("a")
	a.EditConfig(strings.NewReplacer(c.BinDir, c.Dir+c.BinDir).Replace)
	c.Bootstrap()
	alarmed := func(s api.Status) bool {
		return strings.Contains(s.Members[0].Alarms["server-replaced"], "restart --rolling")
	}
	if alarmed(c.AwaitHealthy()) {
		t.Fatal("a new server has the alarm")
	}
	run(replaceServer)
	c.Await("the alarm", alarmed)
	expectOutput(t, a, 0, "Restarting primary a", "restart", "--rolling", "--pending")
	if alarmed(c.AwaitHealthy()) {
		t.Error("the alarm outlasts the restart")
	}
}
