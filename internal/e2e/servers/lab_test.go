package servers

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func writeFile(t *testing.T, text string) string {
	t.Helper()
	path := t.TempDir() + "/file.yaml"
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// labServers returns a place file and its servers, the client last. The test must leave them clean.
func labServers(t *testing.T, power bool, names ...string) (string, []*sshtest.Server) {
	t.Helper()
	testenv.SkipUnlessLong(t)
	network := sshtest.New(t)
	servers := network.Servers(t, place.LocalDisk, names...)
	text := fmt.Sprintf("place: ssh\nssh:\n  config: %s\n  client: {host: %s@load}\n  hosts:\n", network.Config, sshtest.SudoUser)
	for _, s := range servers {
		text += fmt.Sprintf("    - host: %s\n      disposable: true\n      disks: {local-nvme: %q}\n", s.Name, sshtest.DiskDir+`/it's "here"`)
		if off, on := s.PowerCommands(t); power {
			text += fmt.Sprintf("      power_off: %q\n      power_on: %q\n", "sleep 1; "+off+"; sleep 4", on)
		}
	}
	servers = append(servers, network.Servers(t, "", "load")...)
	t.Cleanup(func() {
		for _, s := range servers {
			s.AwaitClean(t)
		}
	})
	return writeFile(t, text), servers
}

func readRun(t *testing.T, dir string) (run result.Run) {
	t.Helper()
	data, err := os.ReadFile(dir + "/run.json")
	must(t, err)
	must(t, json.Unmarshal(data, &run))
	return run
}

func awaitDriver(t *testing.T, client *sshtest.Server) {
	t.Helper()
	eventually(t, "the load", func(ctx context.Context) bool {
		_, err := client.SSH.Script(ctx, `grep -qs 'lab-drive[r]' /proc/[0-9]*/cmdline`)
		return err == nil
	})
}

func TestLabPowerCommands(t *testing.T) {
	testenv.SkipUnlessLong(t)
	hosts, _ := labServers(t, true, "s1", "s2", "s3")
	study, out := writeFile(t, `study: cuts
setups: [{setup: holdfast}, {setup: pg-commit-off}]
experiments: [{experiment: power-off, repeat: 1, seconds: 3, after: 2, writers: 4, rate: 200}]
`), t.TempDir()+"/run"
	holdfast(t, 3, "lab", "run", study, "--place", hosts, "--out", out) // the control breaks its promise
	cells := readRun(t, out).Cells
	if len(cells) != 2 {
		t.Fatalf("%d cells", len(cells))
	}
	for _, c := range cells {
		if control := c.Setup != "holdfast"; c.Metrics["acked"] == 0 || control != (c.Metrics["lost"] > 0) {
			t.Errorf("%s: %v", c.Setup, c.Metrics)
		}
	}
}

func TestLabWithoutPowerControl(t *testing.T) {
	testenv.SkipUnlessLong(t)
	hosts, servers := labServers(t, false, "s1", "s2", "s3")
	study, out := writeFile(t, `study: kills
setups: [{setup: pg-any1}, {setup: patroni}]
experiments: [{experiment: power-off, repeat: 1, seconds: 3, after: 2, writers: 2, rate: 100}]
`), t.TempDir()+"/run"
	_, wait := start(t, "lab", "run", study, "--place", hosts, "--out", out)
	awaitDriver(t, servers[3])
	servers[3].DropConnections()
	contains(t, wait(0), "SIGKILL")
	for _, c := range readRun(t, out).Cells {
		if c.Evidence != result.EvidenceProcessKill || c.Metrics["acked"] == 0 {
			t.Errorf("%s: evidence %q, %v", c.Setup, c.Evidence, c.Metrics)
		}
	}
}

func TestLabInterruptedDuringCut(t *testing.T) {
	testenv.SkipUnlessLong(t)
	hosts, servers := labServers(t, true, "s1")
	study := writeFile(t, "study: cut\nsetups: [{setup: pg-single}]\nexperiments: [{experiment: power-off, seconds: 5, rate: 100}]\n")
	process, wait := start(t, "lab", "run", study, "--place", hosts, "--out", t.TempDir()+"/run")
	eventually(t, "the cut", func(context.Context) bool { return !servers[0].Host.(place.PowerCycler).Powered() })
	must(t, process.Signal(os.Interrupt))
	wait(130)
}
