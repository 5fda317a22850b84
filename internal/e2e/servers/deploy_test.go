package servers

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// These servers have no systemd, so a script starts the agent. TestVMDeploy uses the real one.
const fakeSystemd = `mkdir -p /run/systemd/system
rm -rf /usr/local/bin/holdfast /usr/bin/holdfast /etc/holdfast /etc/postgresql /etc/needrestart
cat >/usr/local/sbin/systemctl <<'END'
#!/bin/sh
case $1 in
show)
	[ ! -e /etc/systemd/system/holdfast-node@.service ] || echo LoadState=loaded
	[ ! -e /run/agent.log ] || printf 'ActiveState=active\nUnitFileState=enabled\n' ;;
start) AWS_EC2_METADATA_DISABLED=true setsid holdfast node --config /etc/holdfast/orders/node.yaml </dev/null >/run/agent.log 2>&1 & ;;
esac
END
chmod +x /usr/local/sbin/systemctl`

const dataDir = sshtest.DiskDir + "/data"

func initCluster(t *testing.T, servers []*sshtest.Server, flags ...string) string {
	t.Helper()
	dir := t.TempDir() + "/it's orders"
	args := []string{"cluster", "init", "orders", "--out", dir, "--data", dataDir, "--profile", "patient"}
	for _, s := range servers {
		args = append(args, "--node", s.Name+"="+s.Addr)
		s.Shell(t, fakeSystemd)
	}
	holdfast(t, 0, append(args, flags...)...)
	return dir
}

func TestDeployChecksAllHostsFirst(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.New(t)
	s := network.Servers(t, "", "a", "b", "c")
	dir := initCluster(t, s)
	run := func(code int, args ...string) string {
		return holdfast(t, code, append([]string{"cluster", "deploy", dir, "--ssh-config", network.Config}, args...)...)
	}
	contains(t, run(0, "--dry-run"), "c: upload /usr/local/bin/holdfast")
	contains(t, run(1, "--ssh", "z=a"), `no node "z"`)
	contains(t, run(1, "--database", "x'; --"), "--database")
	contains(t, run(2, "--ssh", "c="+sshtest.PlainUser+"@c"), "cannot become root")
	contains(t, run(4, "--only", "a", "--ssh", "a=b", "--binary", network.Config), "is not one of the host's", "--binary")
	s[1].Shell(t, `mkdir -p /etc/postgresql/15/main; echo 'port = 5432' >/etc/postgresql/15/main/postgresql.conf`)
	s[2].Shell(t, `mkdir -p "$1/base"; rmdir /run/systemd/system`, dataDir)
	contains(t, run(4), "belongs to an existing Postgres", "is not empty", "systemd is not running")
	s[0].Shell(t, `test ! -e /etc/holdfast; test ! -e /usr/local/bin/holdfast`)
}

func TestDeploy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.New(t)
	s := network.Servers(t, "", "a", "b", "c", "w")
	other, dir := initCluster(t, s[:3]), initCluster(t, s[:3])
	args := []string{dir, "--ssh-config", network.Config, "--ssh-user", sshtest.SudoUser, "--timeout", "2m"}

	// A node that fails its own check starts no agent, and its corrected file is taken.
	file := dir + "/c/node.yaml"
	good, err := os.ReadFile(file)
	must(t, err)
	must(t, os.WriteFile(file, []byte(strings.Replace(string(good), "user: postgres", "user: missing", 1)), 0o600))
	contains(t, holdfast(t, 4, append([]string{"cluster", "deploy"}, args...)...), "no agent was started", "no such user")
	s[0].Shell(t, "test ! -e /run/agent.log")
	must(t, os.WriteFile(file, good, 0o600))

	first := deploy(t, args...)
	must(t, s[3].SSH.Upload(t.Context(), first.PasswordFile, "/root/pgpass", 0o600))
	const psql = `PGPASSFILE=/root/pgpass psql -wAt "$1" -c "$2"`
	before := s[3].Shell(t, psql, first.DSN, "CREATE TABLE t AS SELECT pg_postmaster_start_time() AS started")

	must(t, os.WriteFile(file, append(good, "# edited\n"...), 0o600))
	if again := deploy(t, args...); len(again.Changes) > 0 || len(again.Warnings) != 1 || again.DSN != first.DSN {
		t.Errorf("the second run: %+v", again)
	}
	s[2].Shell(t, `test ! -e /etc/holdfast/orders/ca.key; ! grep edited /etc/holdfast/orders/node.yaml`)
	contains(t, holdfast(t, 4, "cluster", "deploy", other, "--ssh-config", network.Config), "belongs to another node")

	s[3].Shell(t, fakeSystemd)
	holdfast(t, 0, "cluster", "join", dir, "--node", "w="+s[3].Addr+",witness")
	if joined := deploy(t, args...); len(joined.Changes) == 0 || slices.ContainsFunc(joined.Changes, func(c string) bool { return !strings.HasPrefix(c, "w: ") }) {
		t.Errorf("adding w changed %q", joined.Changes)
	}
	if got := s[3].Shell(t, psql, first.DSN, "SELECT started = pg_postmaster_start_time() FROM t"); got != "t" {
		t.Errorf("the primary restarted: %s, then %s", before, got)
	}
}
