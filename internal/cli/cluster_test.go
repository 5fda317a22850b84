package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
)

// TestInitSaysWhoMayConnect: clients in another subnet are not among them by default.
func TestInitSaysWhoMayConnect(t *testing.T) {
	for rule, warns := range map[string]bool{"": true, "hostssl all all 10.0.0.0/8 scram-sha-256": false} {
		args := []string{"cluster", "init", "orders", "--out", filepath.Join(t.TempDir(), "orders"), "--node", "a=10.0.0.1", "--node", "b=10.0.0.2", "--node", "c=10.0.0.3"}
		if rule != "" {
			args = append(args, "--hba", rule)
		}
		var out bytes.Buffer
		code := Run(t.Context(), Env{Args: args, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if code != exitOK || !strings.Contains(out.String(), "connect by these rules") || !strings.Contains(out.String(), rule) || strings.Contains(out.String(), `"no pg_hba.conf entry"`) != warns {
			t.Errorf("%q: exit code %d\n%s", rule, code, out.String())
		}
	}
}

// TestInitIPv6: what is written for such hosts can be read again.
func TestInitIPv6(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "orders")
	var out bytes.Buffer
	args := []string{"cluster", "init", "orders", "--out", dir, "--node", "a=fd00::1", "--node", "b=fd00::2", "--node", "c=10.0.0.3"}
	if code := Run(t.Context(), Env{Args: args, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }}); code != exitOK {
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
