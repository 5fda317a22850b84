package backup

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func (c fixture) wantEntries(dir string, want ...string) {
	c.t.Helper()
	entries, err := os.ReadDir(dir)
	c.must(err)
	for i, e := range entries {
		if len(entries) != len(want) || !strings.HasPrefix(e.Name(), want[i]) {
			c.t.Errorf("%s has %v, want %v", dir, entries, want)
			return
		}
	}
}

func TestRebuildKeepsDisks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	a, b, mnt := c.Node("a"), c.Node("b"), filepath.Join(c.Dir, "mnt")
	for _, n := range c.Nodes {
		c.mkdirForPostgres(n, filepath.Join(n.Dir(), "disk", "fast"))
	}
	create := []string{"CREATE TABLESPACE fast LOCATION '" + mnt + "/fast'", "CREATE TABLE public.there TABLESPACE fast AS SELECT generate_series(1, 500)"}
	a.Exec("postgres", create...)
	c.awaitTrue(b, "SELECT count(*) = 500 FROM public.there")
	b.MustRun("fence", "b")
	walDisk := filepath.Join(b.Dir(), "wal")
	c.must(os.Rename(filepath.Join(b.DataDir(), "pg_wal"), walDisk))
	c.must(os.Symlink(walDisk, filepath.Join(b.DataDir(), "pg_wal")))
	b.MustRun("unfence", "b")
	c.AwaitHealthy()
	check := func(n *clustertest.Node) {
		t.Helper()
		c.awaitTrue(n, "SELECT count(*) = 500 FROM public.there")
		if at := n.Exec("postgres", "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'fast'"); at != mnt+"/fast" {
			t.Errorf("the tablespace of %s is in %s", n.Name, at)
		}
		c.wantEntries(filepath.Join(n.Dir(), "disk", "fast"), "PG_")
	}

	incarnation := filepath.Join(b.DataDir(), "holdfast.incarnation")
	before, _ := os.ReadFile(incarnation)
	a.MustRun("reinit", "b")
	c.Eventually("the rebuild", func() error {
		if now, _ := os.ReadFile(incarnation); len(now) == 0 || string(now) == string(before) {
			return fmt.Errorf("the incarnation is %q", now)
		}
		return nil
	})
	check(b)
	if at, _ := os.Readlink(filepath.Join(b.DataDir(), "pg_wal")); at != walDisk {
		t.Errorf("pg_wal leads to %q", at)
	}

	// A new member uses the directory that was prepared for it, also when it starts from a backup.
	a.MustRun("backup", "create")
	d := c.AddNode("d")
	c.ownDisk(d, mnt)
	c.mount(d, true)
	c.mkdirForPostgres(a, filepath.Join(d.Dir(), "disk", "fast"))
	for _, n := range c.Nodes[:3] { // `cluster join` copies the archive section from these
		file := filepath.Join(c.InitDir, n.Name, "node.yaml")
		text, err := os.ReadFile(file)
		c.must(cmp.Or(err, os.WriteFile(file, fmt.Appendf(text, "\narchive:\n  url: file://%s/archive\n", mnt), 0o600)))
	}
	c.StartJoin("d,reader")
	check(d)
	c.wantText(c.log(d), "seeded the data directory")

	c.AwaitHealthy()
	a.MustRun("switchover", "b")
	b.Exec("postgres", append([]string{"DROP TABLE public.there", "DROP TABLESPACE fast"}, create...)...)
	c.checkPromise()
}

func TestCheckRefusesWhatAStandbyWouldLack(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Nodes[0]
	c.Bootstrap()
	a.MustRun("node", "stop")
	conf, outside := filepath.Join(a.DataDir(), "postgresql.conf"), filepath.Join(a.Dir(), "outside")
	original, err := os.ReadFile(conf)
	c.must(err)
	c.must(os.Mkdir(outside, 0o755))
	c.must(os.WriteFile(outside+"/x.conf", []byte("work_mem = 9MB\n"), 0o644))
	c.must(os.Symlink(outside, filepath.Join(a.DataDir(), "conf.d")))
	c.mkdirForPostgres(a, filepath.Join(a.DataDir(), "own.d"))
	c.must(os.Symlink(outside+"/x.conf", filepath.Join(a.DataDir(), "own.d", "x.conf")))
	check := func() {
		for line, want := range map[string]string{
			"include '" + outside + "/x.conf'": "which clones and backups do not get", "include '../outside/x.conf'": "which clones and backups do not get",
			"include_dir 'conf.d'": "symbolic link", "include 'conf.d/x.conf'": "symbolic link", "include_dir 'own.d'": "symbolic link",
			"include_if_exists '" + outside + "/x.conf'": "exit code 0",
		} {
			c.must(os.WriteFile(conf, append([]byte(line+"\n"), original...), 0o600))
			c.wantText(a.Run("node", "--check").String(), want)
		}
		c.must(os.WriteFile(conf, original, 0o600))
		inside := filepath.Join(a.DataDir(), "pg_wal")
		out, err := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c", `mount --bind "$0" "$0" || exit 99; exec "$1" node --check --config "$2"`, inside, a.Binary, a.ConfigFile()).CombinedOutput()
		if os.Geteuid() == 0 && !strings.Contains(fmt.Sprint(err), "99") {
			c.wantText(string(out), "pg_wal is a mount point")
		}
	}
	check()
	c.must(os.RemoveAll(a.StateDir())) // and before an adoption
	c.must(os.Remove(filepath.Join(a.DataDir(), "holdfast.incarnation")))
	check()
}

// answerNo runs a command on a terminal and declines its question.
func (c fixture) answerNo(n *clustertest.Node, command string) string {
	terminal := exec.CommandContext(c.t.Context(), "script", "-qec", n.Binary+" "+command+" --config "+n.ConfigFile(), os.DevNull)
	terminal.Stdin = strings.NewReader("no\n")
	out, err := terminal.CombinedOutput()
	return fmt.Sprint(string(out), err)
}

func TestUnloggedTablesAreNamed(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{})
	c.Bootstrap()
	fill := func() *clustertest.Node {
		n := c.Node(c.AwaitHealthy().Primary)
		n.Exec(clustertest.AppUser, `CREATE UNLOGGED TABLE IF NOT EXISTS public."Cache" (n int)`, `INSERT INTO public."Cache" SELECT generate_series(1, 500)`,
			"CREATE UNLOGGED TABLE IF NOT EXISTS public.drained (n int)", "INSERT INTO public.drained VALUES (1)", "DELETE FROM public.drained")
		return n
	}
	const warning = `empties these unlogged tables: app.public."Cache".`
	n := fill()
	for _, command := range []string{"switchover", "restart --rolling"} {
		c.wantText(c.answerNo(n, command), warning, "nothing was done", "exit status 4")
		c.awaitTrue(n, `SELECT NOT pg_is_in_recovery()`)
	}
	for _, args := range [][]string{{"switchover"}, {"restart", "--rolling"}} {
		n := fill()
		c.wantText(n.Run(args...).String(), "exit code 4", warning, "--yes")
		c.awaitTrue(n, `SELECT NOT pg_is_in_recovery()`)
		r := n.Run(append(args, "--yes")...)
		c.wantText(fmt.Sprint("exit code ", r.Code, r.Stderr), "exit code 0", warning)
	}
	if r := c.Node(c.AwaitHealthy().Primary).Run("switchover"); r.Code != 0 || r.Stderr != "" {
		t.Errorf("with empty tables: %s", r)
	}
	n = fill()
	c.Await("the note in status", func(s api.Status) bool { return slices.Contains(s.Unlogged, `app.public."Cache"`) })
	c.wantText(n.Run("check", "cluster").String(), "exit code 4", "is not ready for production", `RISK  app.public."Cache"  [unlogged-table]`, "[restore]")
	n.MustRun("config", "set", `holdfast.disposable_tables=other.*,app.public."Cache"`)
	if r := n.Run("switchover"); r.Code != 0 || r.Stderr != "" {
		t.Errorf("with disposable tables: %s", r)
	}
}
