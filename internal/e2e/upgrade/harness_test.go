// Package upgrade tests `holdfast upgrade` on real clusters. It needs PostgreSQL 18: see scripts/majors.
package upgrade

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const oldMajor, newMajor = 15, 18

type fixture struct {
	*clustertest.Cluster
	t       testing.TB
	bin     string // of the new version
	old     string // the version before
	archive string
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start starts a cluster. If archived is set, it has a directory archive.
func start(t testing.TB, o clustertest.Options, archived bool) *fixture {
	t.Helper()
	c := &fixture{t: t, bin: testenv.PostgresMajor(t, newMajor)}
	if o.BinDir == "" {
		o.BinDir = testenv.UpgradablePostgres(t, oldMajor, c.bin)
	}
	if o.InitFlags == nil {
		o.InitFlags = []string{"--profile", "patient"} // the checks run initdb on every member at once
	}
	c.Cluster = clustertest.New(t, o)
	if archived {
		c.archive = "file://" + filepath.Join(c.Dir, "archive")
		for _, n := range c.Nodes {
			n.EditConfig(func(text string) string { return text + "\narchive:\n  url: " + c.archive + "\n" })
		}
	}
	c.Bootstrap()
	c.old = c.version()
	return c
}

func (c *fixture) version() string {
	return c.Primary().Exec("postgres", "SELECT current_setting('server_version_num')::int / 10000")
}

func (c *fixture) expectVersion(want string) {
	c.t.Helper()
	if got := c.version(); got != want {
		c.t.Fatalf("the primary runs version %s, want %s", got, want)
	}
}

func (c *fixture) expect(n *clustertest.Node, code int, args []string, texts ...string) clustertest.Result {
	c.t.Helper()
	r := n.Run(args...)
	c.t.Logf("%v: %s", args, r)
	if r.Code != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(r.Stdout+r.Stderr, text) }) {
		c.t.Fatalf("want exit code %d and %q", code, texts)
	}
	return r
}

func (c *fixture) args(flags ...string) []string {
	return append([]string{"upgrade", "--bin", c.bin}, flags...)
}

// begin runs the command in the background. It ends with the test at the latest.
func (c *fixture) begin(n *clustertest.Node) *exec.Cmd {
	cmd := exec.Command(n.Binary, c.args("--yes", "--config", n.ConfigFile())...)
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	must(c.t, cmd.Start())
	c.t.Cleanup(func() {
		_, _ = cmd.Process.Kill(), cmd.Wait()
		c.t.Log("the command printed:\n", out.String())
	})
	return cmd
}

// await polls fast, because some steps last for milliseconds.
func (c *fixture) await(what string, reached func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(clustertest.CommandTimeout); !reached(); time.Sleep(4 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func logged(n *clustertest.Node, text string) bool {
	b, _ := os.ReadFile(n.LogFile())
	return strings.Contains(string(b), text)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// awaitEnd returns the phase in which the upgrade ends.
func (c *fixture) awaitEnd() cluster.UpgradePhase {
	return c.Await("the end of the upgrade", func(s api.Status) bool { return s.Upgrade != nil && !s.Upgrade.Active() && s.Open }).Upgrade.Phase
}

// awaitClean waits until the cluster could fail over, and no member has a second data directory.
func (c *fixture) awaitClean() {
	c.AwaitHealthy()
	c.Eventually("the removal of leftovers", func() error {
		found, err := filepath.Glob(filepath.Join(c.Dir, "*", "pg.holdfast-[nou]*"))
		if len(found) > 0 {
			return fmt.Errorf("%v", found)
		}
		return err
	})
}

// postgresDir returns a new directory of the Postgres user.
func (c *fixture) postgresDir(path string) string {
	must(c.t, os.Mkdir(path, 0o700))
	if os.Geteuid() == 0 {
		must(c.t, exec.Command("chown", "--reference", c.Primary().DataDir(), path).Run())
	}
	return path
}

func asPostgres(args ...string) *exec.Cmd {
	if os.Geteuid() == 0 {
		args = append([]string{"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"}, args...)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = "/"
	return cmd
}

// queryRestored restores with the given flags, and runs sql on the result.
func (c *fixture) queryRestored(bin, sql string, flags ...string) (clustertest.Result, string) {
	c.t.Helper()
	dir := filepath.Join(c.Dir, fmt.Sprint("restored", time.Now().UnixNano()))
	r := c.expect(c.Primary(), 0, append([]string{"restore", "--to", dir}, flags...))
	cmd := asPostgres(filepath.Join(bin, "postgres"), "--single", "-D", dir, clustertest.AppUser)
	cmd.Stdin = strings.NewReader("SELECT (" + sql + ") AS answer\n")
	out, err := cmd.CombinedOutput()
	_, answer, found := strings.Cut(string(out), `answer = "`)
	if !found {
		c.t.Fatal(errors.Join(err, errors.New(string(out))))
	}
	answer, _, _ = strings.Cut(answer, `"`)
	return r, answer
}
