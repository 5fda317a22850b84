package ops

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// runExecStop runs the unit's ExecStop line with a stand-in systemctl that reports state.
func runExecStop(t *testing.T, n *clustertest.Node, state string) string {
	t.Helper()
	unit, err := os.ReadFile("../../../packaging/holdfast-node@.service")
	line := regexp.MustCompile(`(?m)^ExecStop=/bin/sh -c '(.*)'$`).FindSubmatch(unit)
	if line == nil {
		t.Fatalf("the unit has no ExecStop line: %v", err)
	}
	bin := t.TempDir()
	systemctl := "#!/bin/sh\n[ \"$*\" = is-system-running ] && echo " + state + " && [ " + state + " = running ]\n"
	if err := errors.Join(os.WriteFile(filepath.Join(bin, "systemctl"), []byte(systemctl), 0o755), os.Symlink(n.Binary, filepath.Join(bin, "holdfast"))); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", strings.NewReplacer("$$", "$", "/etc/holdfast/%i", n.EtcDir()).Replace(string(line[1])))
	cmd.Env = []string{"PATH=" + bin}
	out, err := cmd.CombinedOutput()
	t.Logf("ExecStop on %s (%s): %s", n.Name, state, out)
	if err != nil {
		t.Error(err)
	}
	return string(out)
}

func shutDownHost(t *testing.T, n *clustertest.Node) string {
	t.Helper()
	out := runExecStop(t, n, "stopping")
	if code := n.AwaitExit(); code != 0 {
		t.Errorf("the agent of %s exited with code %d", n.Name, code)
	}
	n.Kill()
	if control, err := wal.ReadControl(n.DataDir()); err != nil || control.State != wal.ShutDown && control.State != wal.ShutDownInRecovery {
		t.Errorf("%s was not shut down cleanly: %+v, %v", n.Name, control, err)
	}
	return out
}

func startTime(n *clustertest.Node) string {
	return n.Exec("postgres", "SELECT pg_postmaster_start_time()")
}

func TestHostReboot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	load := c.StartLoad()
	primary, standby := c.Primary(), c.Standbys()[0]

	before := startTime(primary) + startTime(standby)
	runExecStop(t, primary, "running")
	runExecStop(t, standby, "degraded")
	standby.StopAgent()
	standby.Start()
	c.AwaitHealthy()
	if startTime(primary)+startTime(standby) != before {
		t.Error("a restart of the service restarted Postgres")
	}

	for _, n := range []*clustertest.Node{standby, primary} {
		if out := shutDownHost(t, n); strings.Contains(out, "Switched over") != (n == primary) {
			t.Errorf("the primary, and only it, must switch over: %s", out)
		}
		load.AwaitWrites()
		n.Start()
		c.AwaitHealthy()
	}
	load.Verify()

	load = c.StartLoad()
	all := append(c.Standbys(), c.Primary())
	all[0].StopAgent() // Postgres stops without its agent too
	for _, n := range all {
		shutDownHost(t, n)
	}
	for _, n := range all {
		n.Start()
	}
	c.AwaitHealthy()
	load.Verify()
}

func TestMaintenanceWithWitness(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.New(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	for _, n := range c.Nodes { // a reboot must not wait for this timeout
		n.EditConfig(func(s string) string { return s + "timing: {degrade: 1h}\n" })
	}
	c.Bootstrap()
	w := c.Node("w")
	w.MustRun("config", "set", "work_mem=9MB")
	expectSetting(t, "work_mem", "9MB", c.Node("a"), c.Node("b"))
	load := c.StartLoad()
	expectOutput(t, w, 0, "no spare synchronous standby", "restart", "--rolling")
	w.MustRun("config", "set", "max_connections=60")
	expectOutput(t, w, 0, "in place", "restart", "--rolling", "--pending")
	expectSetting(t, "max_connections", "60", c.Node("a"), c.Node("b"))
	load.Verify()

	load = c.StartLoad()
	for _, n := range append(c.Standbys(), c.Primary()) {
		shutDownHost(t, n)
		load.AwaitWrites()
		n.Start()
		c.AwaitHealthy()
	}
	load.Verify()
	runExecStop(t, w, "stopping")
	if w.AwaitExit() != 0 {
		t.Error("the witness did not stop cleanly")
	}
}
