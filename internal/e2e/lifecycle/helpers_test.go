// Package lifecycle tests accidents during bootstrap, join and recovery on real Postgres.
package lifecycle

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expectRefusal(t *testing.T, n *clustertest.Node, hint string, args ...string) {
	t.Helper()
	if r := n.Run(args...); r.Code != 4 || !strings.Contains(r.Stdout+r.Stderr, hint) {
		t.Fatalf("%v: want a refusal with %q, got %s", args, hint, r)
	}
}

func awaitLog(c *clustertest.Cluster, n *clustertest.Node, text string) {
	c.Eventually(fmt.Sprintf("%q in the log of %s", text, n.Name), func() error {
		if log, err := os.ReadFile(n.LogFile()); err != nil || !strings.Contains(string(log), text) {
			return errors.Join(err, errors.New("not there yet"))
		}
		return nil
	})
}

// background starts a command on n's agent. It ends with the test at the latest.
func background(t *testing.T, n *clustertest.Node, args ...string) {
	t.Helper()
	cmd := exec.Command(n.Binary, append(args, "--config", n.ConfigFile())...)
	must(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
}

func wipe(t *testing.T, n *clustertest.Node) {
	t.Helper()
	n.Kill()
	must(t, errors.Join(os.RemoveAll(n.StateDir()), os.RemoveAll(n.DataDir())))
}

func killAll(c *clustertest.Cluster) {
	for _, n := range c.Nodes {
		n.Kill()
	}
}

// insert commits 100 rows to the table t on the primary.
func insert(c *clustertest.Cluster) {
	c.Primary().Exec("postgres", "CREATE TABLE IF NOT EXISTS t (id int)", "INSERT INTO t SELECT generate_series(1, 100)")
}

func expectRows(t *testing.T, n *clustertest.Node, want string) {
	t.Helper()
	if got := n.Exec("postgres", "SELECT count(*) FROM t"); got != want {
		t.Errorf("%s has %s rows, want %s", n.Name, got, want)
	}
}

func member(s api.Status, name string) (m api.Member) {
	if i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == name }); i >= 0 {
		m = s.Members[i]
	}
	return m
}
