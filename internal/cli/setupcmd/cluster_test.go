package setupcmd

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

// TestInitSaysWhoMayConnect: clients in another subnet are not among them by default.
func TestInitSaysWhoMayConnect(t *testing.T) {
	for rule, warns := range map[string]bool{"": true, "hostssl all all 10.0.0.0/8 scram-sha-256": false} {
		args := []string{"cluster", "init", "orders", "--archive", "none", "--out", filepath.Join(t.TempDir(), "orders"), "--node", "a=10.0.0.1", "--node", "b=10.0.0.2", "--node", "c=10.0.0.3"}
		if rule != "" {
			args = append(args, "--hba", rule)
		}
		var out bytes.Buffer
		code := clitest.Run(t.Context(), Commands, command.Env{Args: args, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if code != command.ExitOK || !strings.Contains(out.String(), "connect by these rules") || !strings.Contains(out.String(), rule) || strings.Contains(out.String(), `"no pg_hba.conf entry"`) != warns {
			t.Errorf("%q: exit code %d\n%s", rule, code, out.String())
		}
	}
}

// TestInitIPv6: what is written for such hosts can be read again.
func TestInitIPv6(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "orders")
	var out bytes.Buffer
	args := []string{"cluster", "init", "orders", "--archive", "none", "--out", dir, "--node", "a=fd00::1", "--node", "b=fd00::2", "--node", "c=10.0.0.3"}
	if code := clitest.Run(t.Context(), Commands, command.Env{Args: args, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }}); code != command.ExitOK {
		t.Fatalf("exit code %d\n%s", code, out.String())
	}
	text, err := os.ReadFile(filepath.Join(dir, "b", "node.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	c, err := config.ParseNode("node.yaml", text)
	if err != nil {
		t.Fatal(err)
	}
	if m, _ := c.Member("a"); m.Address != "[fd00::1]:7400" || m.Postgres != "[fd00::1]:5432" {
		t.Errorf("%+v", m)
	}
	if !strings.Contains(out.String(), "root@[fd00::2]:/") {
		t.Errorf("scp takes the address for a path:\n%s", out.String())
	}
}

func TestInitDefaults(t *testing.T) {
	const three = "--archive none --node a=10.0.0.1,zone=x --node b=10.0.0.2,zone=x --node c=10.0.0.3"
	for flags, want := range map[string]struct{ mode, says string }{
		three:                                {"required", "The mode is required"},
		three + ",zone=x":                    {"required", "no backups"},
		three + ",zone=y":                    {"preferred", "only c provides one"},
		three + ",zone=y --cross-zone=false": {"required", ""},
		three + ",witness":                   {"preferred", "this cluster has 2"},
		three + ",reader":                    {"preferred", "this cluster has 2"},
		three + " --k 2":                     {"preferred", "needs 4 members"},
		three + " --mode preferred":          {"preferred", "on one disk"},
		"--node a=10.0.0.1":                  {"", "--archive none"},
		"--node a=10.0.0.1 --archive none --archive-region x": {"", "need --archive URL"},
	} {
		dir := filepath.Join(t.TempDir(), "orders")
		var out bytes.Buffer
		args := append([]string{"cluster", "init", "orders", "--out", dir}, strings.Fields(flags)...)
		code := clitest.Run(t.Context(), Commands, command.Env{Args: args, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if (code == command.ExitOK) != (want.mode != "") || !strings.Contains(out.String(), want.says) {
			t.Errorf("%s: exit code %d\n%s", flags, code, &out)
		}
		text, err := os.ReadFile(filepath.Join(dir, "a", "node.yaml"))
		if (err == nil) != (want.mode != "") || err == nil && !strings.Contains(out.String(), "The mode is "+want.mode) {
			t.Errorf("%s: want mode %q, got %v\n%s", flags, want.mode, err, &out)
		}
		isWritten := want.mode == "required" || strings.Contains(flags, "--mode") // otherwise it would count as chosen
		if strings.Contains(string(text), "\nmode: "+want.mode) != isWritten {
			t.Errorf("%s: want mode %q to be written: %t\n%s", flags, want.mode, isWritten, text)
		}
	}
}
